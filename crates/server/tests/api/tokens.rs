//! Logins and tokens, from the perspective of a client.

use std::time::{Duration, Instant};

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::UserAddOptions;
use quorate_etcd_api::authpb::permission::Type;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::TokenKind;

use crate::harness::{Client, Scratch, TIMEOUT, check_error, watch};
use crate::offline::files;
use crate::users::{check_denied, guarded_cluster, guarded_cluster_with, password};
use crate::watch::Stream;

/// Checks that a put which alice may make is refused because of the client's token.
async fn check_invalid_token(client: &mut Client) {
    check_error(client.try_put("a/1").await, EtcdError::InvalidAuthToken);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_cannot_show_a_password_gets_no_token() {
    let (cluster, mut root) = guarded_cluster(1).await;
    let mut user = cluster.client(0);
    for (name, password) in [("alice", "wrong"), ("alice", ""), ("mallory", "x"), ("", "x")] {
        check_error(user.log_in(name, password).await, EtcdError::AuthFailed);
    }
    let no_password = AuthUserAddRequest {
        name: "certified".to_owned(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    root.auth.user_add(no_password).await.unwrap();
    check_error(user.log_in("certified", "").await, EtcdError::AuthFailed);
    // A user without a password, like `etcdctl user add NAME:` creates for logins by certificate.
    root.user_add_with("empty", "").await.unwrap();
    check_error(user.log_in("empty", "").await, EtcdError::AuthFailed);
    root.user_add("bob").await.unwrap();
    user.log_in("bob", &password("bob")).await.unwrap();
    root.change_password("bob", "").await;
    for password in ["", &password("bob")] {
        check_error(user.log_in("bob", password).await, EtcdError::AuthFailed);
    }

    for token in ["x", &"0".repeat(64), "abcdefghijklmnop.12"] {
        user = user.showing(Some(token));
        let again = AuthenticateRequest {
            name: "alice".to_owned(),
            password: password("alice"),
        };
        user.auth
            .authenticate(again)
            .await
            .expect("whoever logs in needs no token");
        check_invalid_token(&mut user).await;
    }
}

/// A new token is valid on every member at once, and on a restarted one.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_good_at_every_member() {
    let (mut cluster, _) = guarded_cluster(3).await;
    for member in 0..3 {
        let alice = cluster.user(member, "alice").await;
        for other in 0..3 {
            alice.moved_to(&cluster, other).try_put("a/1").await.unwrap();
        }
    }
    let alice = cluster.user(0, "alice").await;
    let member = (cluster.leader().await + 1) % 3;
    cluster.stop(member).await;
    cluster.restart(member).await;
    let mut alice = alice.moved_to(&cluster, member);
    alice.put_again_and_again("a/1", "value").await;
    check_denied(alice.try_put("b").await);
    check_error(cluster.client(member).try_put("a/1").await, EtcdError::UserEmpty);
}

/// Users change on one member while clients call the others, which apply the change a little later.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_good_while_other_users_change() {
    let (cluster, mut root) = guarded_cluster(3).await;
    root.role_add("other").await.unwrap();
    let mut alice = cluster.user(0, "alice").await;
    alice.try_put("a/1").await.unwrap();
    let changes = async {
        for turn in 0..CHANGES {
            root.permit("other", Type::Read, &format!("other/{turn}"), "")
                .await
                .unwrap();
        }
    };
    let mut members = [0, 1, 2].map(|member| alice.moved_to(&cluster, member));
    let calls = async {
        loop {
            for alice in &mut members {
                alice.try_put("a/1").await.unwrap();
                assert_eq!(alice.count("a/1", "").await.unwrap(), 1);
                check_denied(alice.count("b", "").await);
                alice.keep_alive(&[404]).await.remove(0).unwrap();
                Stream::open(alice).await.create(watch("a/1", "")).await;
            }
        }
    };
    tokio::select! {
        () = changes => {}
        () = calls => {}
    }
}

/// Until a member has learned that authentication was turned on, a client with a token must not be treated
/// like one without.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_looked_at_as_soon_as_authentication_is_on() {
    let (cluster, mut root) = guarded_cluster(3).await;
    let mut nobody = cluster.client(0);
    let forger = cluster.client(0).showing(Some(&"0".repeat(64)));
    let turns = async {
        for _ in 0..20 {
            root.auth.auth_disable(AuthDisableRequest {}).await.unwrap();
            nobody.enable_auth().await.unwrap();
            for member in [1, 2] {
                check_invalid_token(&mut forger.moved_to(&cluster, member)).await;
            }
            root.log_in("root", &password("root")).await.unwrap();
        }
    };
    let mut members = [1, 2].map(|member| forger.moved_to(&cluster, member));
    let calls = async {
        loop {
            for forger in &mut members {
                // These puts succeed while authentication is off.
                if let Err(status) = forger.try_put("a/1").await {
                    assert_eq!(status.message(), EtcdError::InvalidAuthToken.message());
                }
            }
        }
    };
    tokio::select! {
        () = turns => {}
        () = calls => {}
    }
}

/// Enough changes that some happen during a call.
const CHANGES: usize = 200;

#[tokio::test(flavor = "multi_thread")]
async fn a_token_runs_out_and_is_taken_back() {
    let (cluster, mut root) = guarded_cluster_with(1, |auth| auth.simple_ttl = Duration::from_secs(4)).await;
    let mut alice = cluster.user(0, "alice").await;
    use_for_longer_than(&mut alice, cluster.config(0).auth.simple_ttl).await;
    tokio::time::sleep(Duration::from_millis(4500)).await;
    check_invalid_token(&mut alice).await;

    alice.log_in("alice", &password("alice")).await.unwrap();
    root.log_in("root", &password("root")).await.unwrap();
    root.change_password("alice", "new").await;
    check_invalid_token(&mut alice).await;
    check_error(
        alice.log_in("alice", &password("alice")).await,
        EtcdError::AuthFailed,
    );
    alice.log_in("alice", "new").await.unwrap();
    alice.try_put("a/1").await.unwrap();
}

/// Uses alice's token for longer than its `ttl`. If the machine pauses for so long that it runs out, she begins again.
async fn use_for_longer_than(alice: &mut Client, ttl: Duration) {
    let deadline = Instant::now() + TIMEOUT;
    let (mut used, mut uses) = (Instant::now(), 0);
    while uses < 10 {
        if uses == 0 {
            used = Instant::now();
            alice.log_in("alice", &password("alice")).await.unwrap();
        }
        tokio::time::sleep(ttl / 8).await;
        let asked = Instant::now();
        match alice.try_put("a/1").await {
            Ok(()) => (used, uses) = (asked, uses + 1),
            refused => {
                check_error(refused, EtcdError::InvalidAuthToken);
                assert!(
                    used.elapsed() >= ttl && asked < deadline,
                    "it is used, so it lives"
                );
                uses = 0;
            }
        }
    }
}

/// Clients log in again when they see this form, and some give up for good when the stream ends instead.
#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_without_a_valid_token_is_canceled_and_its_stream_stays() {
    let (cluster, _) = guarded_cluster(1).await;
    let invalid = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let empty = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    let unknown = "0".repeat(64);
    for (token, reason) in [(Some(&*unknown), invalid), (Some("x"), invalid), (None, empty)] {
        let mut stream = Stream::open(&mut cluster.client(0).showing(token)).await;
        let requests = [watch("a/1", ""), watch("a/1", "")];
        stream.ask_for_all(requests.clone());
        for request in &requests {
            stream.check_refused(request, reason).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_right_logins_on_one_connection_all_succeed() {
    let (cluster, _) = guarded_cluster(1).await;
    let connection = cluster.client(0).auth;
    let logins = (0..300).map(async |_| {
        let (name, password) = ("alice".to_owned(), password("alice"));
        let request = AuthenticateRequest { name, password };
        connection.clone().authenticate(request).await.unwrap();
    });
    futures::future::join_all(logins).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_revives_no_token() {
    let (mut cluster, _) = guarded_cluster_with(1, |auth| auth.simple_ttl = Duration::from_secs(2)).await;
    let alice = cluster.user(0, "alice").await;
    cluster.stop(0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.restart(0).await;
    check_invalid_token(&mut alice.moved_to(&cluster, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_tokens_are_void_when_users_change() {
    let keys = Scratch::new();
    let secret = keys.path().join("secret");
    std::fs::write(&secret, [7; 64]).unwrap();
    let kind = format!("jwt,sign-method=HS256,priv-key={},ttl=1h", secret.display());
    let kind: TokenKind = kind.parse().unwrap();
    let (cluster, mut root) = guarded_cluster_with(3, |auth| auth.tokens = kind.clone()).await;
    let mut alice = cluster.user(1, "alice").await;
    for member in 0..3 {
        alice.moved_to(&cluster, member).try_put("a/1").await.unwrap();
    }
    root.user_add("bob").await.unwrap();
    check_error(alice.try_put("a/1").await, EtcdError::AuthOldRevision);
    alice.log_in("alice", &password("alice")).await.unwrap();
    alice.try_put("a/1").await.unwrap();

    // Another issuer has signed `{"username":"alice","revision":999,"aud":"a"}` with the same secret.
    let foreign = "eyJhbGciOiJIUzI1NiJ9.eyJ1c2VybmFtZSI6ImFsaWNlIiwicmV2aXNpb24iOjk5OSwiYXVkIjoiYSJ9.\
        3595Y-4CbgFq0XHx5-Jld5cL3MchUkF6rnn9MFdU6D0";
    alice.showing(Some(foreign)).try_put("a/1").await.unwrap();
    check_denied(alice.showing(Some(foreign)).try_put("b").await);

    let token = alice.token().unwrap();
    let (head, signature) = token.rsplit_once('.').unwrap();
    let (header, claims) = head.split_once('.').unwrap();
    let forged = [
        format!("{header}.{claims}."),
        format!("{header}.{}.{signature}", claims.to_lowercase()),
        // {"typ":"JWT","alg":"none"}
        format!("eyJ0eXAiOiJKV1QiLCJhbGciOiJub25lIn0.{claims}."),
        String::from("."),
    ];
    for forged in forged {
        check_invalid_token(&mut alice.showing(Some(&forged))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_guesses_passwords_must_wait_and_locks_out_nobody() {
    let (cluster, _) = guarded_cluster(1).await;
    // Repeating the same old password counts as one guess.
    let mut guesser = cluster.client(0);
    let started = Instant::now();
    for _ in 0..50 {
        check_error(guesser.log_in("alice", "old").await, EtcdError::AuthFailed);
    }
    for guess in 0..15 {
        let guessed = guesser.log_in("alice", &format!("guess {guess}")).await;
        check_error(guessed, EtcdError::AuthFailed);
    }
    assert!(
        started.elapsed() >= Duration::from_secs(5),
        "it may guess for ever"
    );
    let guessing = tokio::spawn(async move {
        for guess in 0..=u64::MAX {
            let guessed = guesser.log_in("alice", &format!("one more {guess}")).await;
            check_error(guessed, EtcdError::AuthFailed);
        }
    });
    let mut beside = cluster.client(0);
    for user in ["root", "alice"] {
        let right = beside.log_in(user, &password(user)).await;
        right.expect("a right password is taken, whatever others try");
    }
    assert!(!guessing.is_finished());
    guessing.abort();
}

/// True if a file below this directory contains these bytes.
fn is_on_disk(directory: &std::path::Path, bytes: &[u8]) -> bool {
    files(directory).iter().any(|path| {
        let content = std::fs::read(path).unwrap_or_default();
        // Most of the log is preallocated and empty.
        let written: Vec<_> = content.chunks(4096).filter(|page| **page != [0; 4096]).collect();
        written
            .concat()
            .windows(bytes.len())
            .any(|window| window == bytes)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_password_and_no_token_is_on_the_disk() {
    let (mut cluster, mut root) = guarded_cluster(1).await;
    root.put_value("a/key", "the value").await.unwrap();
    cluster.stop(0).await;
    let directory = &cluster.config(0).data_dir;
    assert!(
        is_on_disk(directory, b"the value"),
        "it is not looked at where it is written"
    );
    for secret in [&password("root"), &password("alice"), root.token().unwrap()] {
        assert!(!is_on_disk(directory, secret.as_bytes()), "{secret}");
    }
}
