use quorate::{ClientConfig, ClientPort, ClientTls, Config, KeyPairFiles, PortTls, SessionLimits};

use crate::machines::Counter;

async fn use_session(config: Config) -> crate::Outcome {
    //> 1
    Ok(())
}

async fn serve_and_connect(config: Config) -> crate::Outcome {
    //> 2
    //> 3
    //> 4
    //> 5
    //> 6
    Ok(())
}
