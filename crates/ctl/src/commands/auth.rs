//! `auth`, and `user`: who may log in.

use super::role::{self, Role};
use crate::connection::{Client, Idempotency, auth};
use crate::failure::Failure;
use crate::flags::Global;
use crate::print::json::{self, Object};
use crate::print::text::Text;
use crate::print::{Done, Printer, Report};
use crate::terminal::new_password;
use crate::{args, connector};
use clap::{Args, Subcommand};
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::UserAddOptions;
use quorate_etcd_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest,
};
use quorate_kv::follow::Side;
use quorate_operations::terminal::output;
use std::ffi::OsString;
use tonic::Status;

/// The commands of `auth`.
#[derive(Subcommand)]
pub(crate) enum Auth {
    /// Enable authentication, so that clients must present credentials
    #[command(after_help = "Example:\n  quorate ctl auth enable")]
    Enable,
    /// Disable authentication
    #[command(after_help = "Example:\n  quorate ctl auth disable --user root:secret")]
    Disable,
    /// Show whether authentication is enabled
    #[command(after_help = "Example:\n  quorate ctl auth status")]
    Status,
}

impl Auth {
    pub(super) async fn run(&self, flags: &Global, client: &Client, printer: Printer) -> Result<(), Failure> {
        match self {
            Self::Enable => {
                enable(client).await?;
                Ok(output::print("Authentication Enabled\n")?)
            }
            Self::Disable => {
                let disable = async |service| auth(service).auth_disable(AuthDisableRequest {}).await;
                client.ask(Idempotency::NotIdempotent, disable).await?;
                Ok(output::print("Authentication Disabled\n")?)
            }
            Self::Status => {
                printer.has_no_table()?;
                let cluster = connector::of_global(Side::Old, flags, client.credentials())?;
                let status = async |service| {
                    let permitted = cluster.permit_auth_status(client.current_endpoint()).await;
                    if let Err(quorate_replicator::Error::Unreachable { reason, .. }) = permitted {
                        return Err(Status::unavailable(reason));
                    }
                    permitted.map_err(|error| Status::unimplemented(error.to_string()))?;
                    auth(service).auth_status(AuthStatusRequest {}).await
                };
                printer.print(&client.ask(Idempotency::Idempotent, status).await?)
            }
        }
    }
}

/// Enables authentication. If the user root lacks the role root, which is required, it is granted first.
async fn enable(client: &Client) -> Result<(), Failure> {
    let enable = async |service| auth(service).auth_enable(AuthEnableRequest {}).await;
    match client.ask(Idempotency::NotIdempotent, enable).await {
        Err(failure) if failure.message() == EtcdError::RootRoleNotExist.message() => {}
        outcome => return outcome.map(|_| ()),
    }
    let root = || "root".to_string();
    let add = async |service| auth(service).role_add(AuthRoleAddRequest { name: root() }).await;
    match client.ask(Idempotency::NotIdempotent, add).await {
        Err(failure) if failure.message() != EtcdError::RoleAlreadyExist.message() => return Err(failure),
        Ok(_) | Err(_) => {}
    }
    let grant = AuthUserGrantRoleRequest {
        user: root(),
        role: root(),
    };
    let grant = async |service| auth(service).user_grant_role(grant.clone()).await;
    client.ask(Idempotency::NotIdempotent, grant).await?;
    client.ask(Idempotency::NotIdempotent, enable).await.map(|_| ())
}

impl Report for AuthStatusResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("Authentication Status: {}", self.enabled));
        text.line(format_args!("AuthRevision: {}", self.auth_revision));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        text.field("Enabled", self.enabled);
        text.field("AuthRevision", self.auth_revision);
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.header)
            .flag("enabled", self.enabled)
            .number("authRevision", self.auth_revision)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The commands of `user`.
#[derive(Subcommand)]
pub(crate) enum User {
    /// Add a user
    #[command(after_help = "Example:\n  quorate ctl user add alice\n  quorate ctl user add alice:secret")]
    Add(Add),
    /// Delete a user
    #[command(after_help = "Example:\n  quorate ctl user delete alice")]
    Delete {
        /// Name of the user to delete
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
    },
    /// Show the roles granted to a user
    #[command(after_help = "Example:\n  quorate ctl user get alice --detail")]
    Get {
        /// Name of the user to show
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// Also show the permissions of each role granted to the user
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    #[command(after_help = "Example:\n  quorate ctl user list")]
    List(args::NotAllowed),
    /// Change a user's password
    #[command(
        after_help = "Example:\n  quorate ctl user passwd alice\n  echo secret | quorate ctl user passwd alice --interactive=false"
    )]
    Passwd {
        /// Name of the user whose password is changed
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// Prompt for the password and its confirmation; with --interactive=false, read the password from
        /// standard input instead
        #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
        interactive: bool,
    },
    /// Grant a role to a user
    #[command(after_help = "Example:\n  quorate ctl user grant-role alice reader")]
    GrantRole {
        /// User name, followed by the role to grant
        #[arg(value_name = "NAME ROLE")]
        words: Vec<OsString>,
    },
    /// Revoke a role from a user
    #[command(after_help = "Example:\n  quorate ctl user revoke-role alice reader")]
    RevokeRole {
        /// User name, followed by the role to revoke
        #[arg(value_name = "NAME ROLE")]
        words: Vec<OsString>,
    },
}

/// The arguments of `user add`.
#[derive(Args)]
pub(crate) struct Add {
    /// Name of the new user, or NAME:PASSWORD to set the password without a prompt
    #[arg(value_name = "NAME")]
    words: Vec<OsString>,
    /// Prompt for the password and its confirmation; with --interactive=false, read the password from standard
    /// input instead
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    interactive: bool,
    /// Password for the new user
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    new_user_password: String,
    /// Create the user without a password; the user can then authenticate only with a client certificate
    #[arg(long)]
    no_password: bool,
}

impl User {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        printer.has_no_table()?;
        match self {
            Self::Add(add) => add.run(client, printer).await,
            Self::Delete { words } => {
                let [name] = args::exactly(words, "user delete command requires user name as its argument")?;
                let request = AuthUserDeleteRequest { name: name.clone() };
                let delete = async |service| auth(service).user_delete(request.clone()).await;
                let response = client.ask(Idempotency::NotIdempotent, delete).await?;
                let line = format!("User {name} deleted");
                printer.print(&Done::new(&response, response.header, line))
            }
            Self::Get { words, detail } => {
                let [name] = args::exactly(words, "user get command requires user name as its argument")?;
                get(client, printer, name, *detail).await
            }
            Self::List(args::NotAllowed { words }) => {
                let [] = args::exactly(words, "user list command requires no arguments")?;
                let list = async |service| auth(service).user_list(AuthUserListRequest {}).await;
                printer.print(&client.ask(Idempotency::Idempotent, list).await?)
            }
            Self::Passwd { words, interactive } => {
                let [name] = args::exactly(words, "user passwd command requires user name as its argument")?;
                let password = new_password(&name, *interactive)?;
                let request = AuthUserChangePasswordRequest {
                    name,
                    password,
                    hashed_password: String::new(),
                };
                let change = async |service| auth(service).user_change_password(request.clone()).await;
                let response = client.ask(Idempotency::NotIdempotent, change).await?;
                let line = "Password updated".to_string();
                printer.print(&Done::new(&response, response.header, line))
            }
            Self::GrantRole { words } => {
                let message = "user grant command requires user name and role name as its argument";
                let [user, role] = args::exactly(words, message)?;
                let line = format!("Role {role} is granted to user {user}");
                let request = AuthUserGrantRoleRequest { user, role };
                let grant = async |service| auth(service).user_grant_role(request.clone()).await;
                let response = client.ask(Idempotency::NotIdempotent, grant).await?;
                printer.print(&Done::new(&response, response.header, line))
            }
            Self::RevokeRole { words } => {
                let message = "user revoke-role requires user name and role name as its argument";
                let [name, role] = args::exactly(words, message)?;
                let line = format!("Role {role} is revoked from user {name}");
                let request = AuthUserRevokeRoleRequest { name, role };
                let revoke = async |service| auth(service).user_revoke_role(request.clone()).await;
                let response = client.ask(Idempotency::NotIdempotent, revoke).await?;
                printer.print(&Done::new(&response, response.header, line))
            }
        }
    }
}

impl Add {
    async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        let [word] = args::exactly(&self.words, "user add command requires user name as its argument")?;
        let (name, password) = match (word.split_once(':'), self.new_user_password.as_str()) {
            _ if self.no_password => (word.clone(), String::new()),
            (_, given) if !given.is_empty() => (word.clone(), given.to_string()),
            (Some((name, password)), _) => (name.to_string(), password.to_string()),
            (None, _) => (word.clone(), new_password(&word, self.interactive)?),
        };
        if name.is_empty() {
            return Err(Failure::arguments("empty user name is not allowed"));
        }
        let request = AuthUserAddRequest {
            name: name.clone(),
            password,
            options: Some(UserAddOptions {
                no_password: self.no_password,
            }),
            hashed_password: String::new(),
        };
        let add = async |service| auth(service).user_add(request.clone()).await;
        let response = client.ask(Idempotency::NotIdempotent, add).await?;
        let line = format!("User {name} created");
        printer.print(&Done::new(&response, response.header, line))
    }
}

async fn get(client: &Client, printer: Printer, name: String, detail: bool) -> Result<(), Failure> {
    let request = AuthUserGetRequest { name: name.clone() };
    let get = async |service| auth(service).user_get(request.clone()).await;
    let response = client.ask(Idempotency::Idempotent, get).await?;
    if !detail {
        return printer.print(&UserRoles {
            name: &name,
            response: &response,
        });
    }
    output::print(&format!("User: {name}\n"))?;
    for role in response.roles {
        output::print("\n")?;
        let response = role::get(client, role.clone()).await?;
        printer.print(&Role {
            name: &role,
            response: &response,
        })?;
    }
    Ok(())
}

struct UserRoles<'a> {
    name: &'a str,
    response: &'a AuthUserGetResponse,
}

impl Report for UserRoles<'_> {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("User: {}", self.name));
        let roles = self.response.roles.iter().map(|role| format!(" {role}"));
        text.line(format_args!("Roles:{}", roles.collect::<String>()));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.response.header);
        for role in &self.response.roles {
            text.quoted("Role", role.as_bytes());
        }
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.response.header)
            .list("roles", self.response.roles.iter().map(|role| json::text(role)))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Report for AuthUserListResponse {
    fn simple(&self, text: &mut Text) {
        self.users.iter().for_each(|user| text.line(user));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        for user in &self.users {
            text.quoted("User", user.as_bytes());
        }
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.header)
            .list("users", self.users.iter().map(|user| json::text(user)))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
