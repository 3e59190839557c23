//! Translation of permissions.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb;
use quorate_kv::{Access, KeyRange, Permission};
use tonic::Status;

/// Parses a permission.
pub(crate) fn permission(permission: authpb::Permission) -> Result<Permission, Status> {
    let access = Access::from_wire(permission.perm_type)
        .ok_or_else(|| Status::invalid_argument("quorate: unknown permission type"))?;
    let keys = KeyRange::parse(permission.key, permission.range_end);
    let keys = keys.map_err(|_| EtcdError::InvalidAuthMgmt)?;
    Ok(Permission { access, keys })
}

/// Converts a permission into etcd's message.
pub(crate) fn permission_response(permission: &Permission) -> authpb::Permission {
    let (key, range_end) = permission.keys.to_pair();
    authpb::Permission {
        perm_type: permission.access as i32,
        key,
        range_end,
    }
}
