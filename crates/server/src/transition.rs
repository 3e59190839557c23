//! Member discovery while a cluster moves from plaintext to TLS.
//!
//! A client that discovers members takes the scheme from their URLs, so each client must see the scheme that it uses.
//! A port that serves both is published as an `http://` URL, because members that have not been restarted yet pass it
//! on unchanged. A client that asks over TLS gets `https://`, so discovery does not downgrade it.

use http::Extensions;
use quorate_etcd_api::etcdserverpb::Member;

use crate::node::Node;
use crate::pages::web::ByTls;
use crate::url::{Scheme, Url};

impl Node {
    /// True if `https://` client URLs also accept plaintext. With the operator's own certificates they never do,
    /// because a cluster that only adds peer TLS must keep its client port protected.
    pub(crate) fn serves_plaintext_on_https(&self) -> bool {
        self.allows_plaintext && self.config().cluster_secret().is_some()
    }

    /// Returns this member's client URLs in the form in which it publishes them.
    pub(crate) fn published_urls(&self, urls: &[Url]) -> Vec<String> {
        let published = |url: &Url| {
            let scheme = if self.serves_plaintext_on_https() {
                Scheme::Http
            } else {
                url.scheme()
            };
            url.clone().with_scheme(scheme).to_string()
        };
        urls.iter().map(published).collect()
    }

    /// Adapts the client URLs in a member list to the connection of the request with these extensions.
    pub(crate) fn adapt_client_urls(&self, members: &mut [Member], extensions: &Extensions) {
        // A member with a secret may have finished the transition before the others.
        let may_be_in_transition = self.allows_plaintext || self.config().cluster_secret().is_some();
        if !may_be_in_transition || extensions.get::<ByTls>().is_none() {
            return;
        }
        for text in members.iter_mut().flat_map(|member| &mut member.client_ur_ls) {
            if let Ok(url) = text.parse::<Url>() {
                *text = url.with_scheme(Scheme::Https).to_string();
            }
        }
    }
}
