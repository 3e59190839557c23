//! The proxies, and the reports that other processes collect from them.

use quorate_migration::directive::{Directive, Reports, Route};
use quorate_migration::{Contact, Proxy};

use crate::bugs::Bug;
use crate::properties::Milestone;
use crate::shared::{Shared, fingerprint};
use crate::world::{Scenario, World};

#[derive(Clone, Hash)]
pub(crate) struct ProxyProcess {
    pub(crate) identity: Shared<Proxy>,
    /// The durable state.
    pub(crate) directive: Shared<Directive>,
    /// Absent while the process is down.
    pub(crate) route: Option<Route>,
    /// True if the proxy has forwarded clients, and has not been abandoned since.
    pub(crate) has_clients: bool,
    /// The directive of the command that abandoned the proxy. The proxy cannot see it; it only limits restarts.
    abandoned_by: Option<Shared<Directive>>,
}

/// The last answer that a process has received from each proxy. It can be arbitrarily stale.
#[derive(Clone, Default, Hash)]
pub(crate) struct Answers(pub(crate) [Option<Shared<Directive>>; 3]);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ProxyAction {
    Receive(Shared<Directive>),
    /// Finds the recovered cluster, and decides on this directive.
    Conclude(Shared<Directive>),
    Crash,
    /// Starts the process, which reaches at most one other proxy before it serves clients.
    Start {
        peer: Option<usize>,
    },
}

impl ProxyProcess {
    pub(crate) fn new(scenario: &Scenario, index: usize) -> ProxyProcess {
        let identity = scenario.identity(index);
        let is_registered = index < scenario.registered;
        let directive = Directive::of(&scenario.first_pairing())
            .filter(|_| is_registered)
            .unwrap_or_default();
        ProxyProcess {
            route: Some(directive.route(&identity)),
            identity: identity.into(),
            directive: directive.into(),
            has_clients: is_registered,
            abandoned_by: None,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.route.is_some()
    }

    pub(crate) fn answer(&self) -> Option<Shared<Directive>> {
        self.is_running().then(|| self.directive.clone())
    }

    pub(crate) fn mark_abandoned(&mut self, by: &Shared<Directive>) {
        self.has_clients = false;
        if self
            .abandoned_by
            .as_ref()
            .is_none_or(|earlier| by.supersedes(earlier))
        {
            self.abandoned_by = Some(by.clone());
        }
    }
}

/// Returns the indexes of the proxies that a directive lists. A proxy's address is its index, which is one digit.
pub(crate) fn listed(directive: &Directive) -> impl Iterator<Item = usize> {
    directive
        .proxies
        .iter()
        .map(|proxy| usize::from(proxy.address.as_bytes()[0] - b'0'))
}

/// Returns the reports of the proxies that a directive lists.
pub(crate) fn reports(directive: &Directive, answer: impl Fn(usize) -> Option<Shared<Directive>>) -> Reports {
    let contact = |index| answer(index).map_or(Contact::Unreachable, |it| Contact::Reached((*it).clone()));
    let names = directive.proxies.iter().map(|proxy| proxy.name.clone());
    names.zip(listed(directive).map(contact)).collect()
}

impl World {
    /// Polling a peer is not a separate action, because that peer's directive can be received at any time anyway.
    pub(crate) fn proxy_actions(&self, index: usize, offer: &mut impl FnMut(ProxyAction)) {
        let proxy = &self.proxies[index];
        if !proxy.is_running() {
            return self.start_actions(index, offer);
        }
        offer(ProxyAction::Crash);
        if self.history.is_new_cluster_replaced {
            self.conclusions(index, offer);
        }
        for directive in &self.directives {
            if self.accepts(proxy, directive) {
                offer(ProxyAction::Receive(directive.clone()));
            }
        }
    }

    pub(crate) fn step_proxy(&mut self, index: usize, action: &ProxyAction) {
        match action {
            ProxyAction::Receive(directive) => self.adopt(index, directive.clone()),
            ProxyAction::Conclude(directive) => self.publish_conclusion(directive),
            ProxyAction::Crash => self.proxies[index].route = None,
            ProxyAction::Start { peer } => self.start(index, *peer),
        }
    }

    pub(crate) fn publish(&mut self, directive: Shared<Directive>) {
        if let Err(position) = self
            .directives
            .binary_search_by_key(&fingerprint(&directive), fingerprint)
        {
            self.directives.insert(position, directive);
        }
    }

    pub(crate) fn current_reports(&self, directive: &Directive) -> Reports {
        reports(directive, |index| self.proxies[index].answer())
    }

    pub(crate) fn admits_writer(&self, index: usize, epoch: u64) -> bool {
        let proxy = &self.proxies[index];
        proxy.is_running() && (proxy.directive.admits_writer(epoch) || self.has_bug(Bug::AdmitsEveryWriter))
    }

    fn accepts(&self, proxy: &ProxyProcess, directive: &Shared<Directive>) -> bool {
        *directive != proxy.directive
            && (directive.supersedes(&proxy.directive) || self.has_bug(Bug::AdoptsEveryDirective))
    }

    fn start_actions(&self, index: usize, offer: &mut impl FnMut(ProxyAction)) {
        if self.forced_runs.iter().any(|run| run.abandoned.contains(&index)) {
            return;
        }
        let proxy = &self.proxies[index];
        if proxy.abandoned_by.is_none() || self.has_bug(Bug::AbandonedProxyStartsAlone) {
            offer(ProxyAction::Start { peer: None });
        }
        for peer in listed(&proxy.directive) {
            let other = &self.proxies[peer];
            // A successor outranks later epochs, but says nothing about them.
            let known = Directive {
                successor: None,
                ..(*other.directive).clone()
            };
            let is_informed = proxy
                .abandoned_by
                .as_ref()
                .is_none_or(|it| !it.supersedes(&known));
            if other.is_running() && is_informed {
                offer(ProxyAction::Start { peer: Some(peer) });
            }
        }
    }

    fn start(&mut self, index: usize, peer: Option<usize>) {
        let stored = if self.has_bug(Bug::DirectiveIsNotDurable) {
            ProxyProcess::new(&self.scenario, index).directive
        } else {
            self.proxies[index].directive.clone()
        };
        let answer = peer
            .and_then(|peer| self.proxies[peer].answer())
            .filter(|it| it.may_spread() || !self.has_bug(Bug::IgnoresFenceAtStartup));
        let reports = reports(&stored, |other| answer.clone().filter(|_| peer == Some(other)));
        self.adopt(index, stored.at_startup(&reports).clone().into());

        if self.proxies[index].abandoned_by.take().is_some() {
            self.milestones.push(Milestone::AbandonedProxyReturned);
        }
        if self.has_bug(Bug::StartupNeedsNewCluster) && self.new.is_unreachable {
            self.proxies[index].route = Some(Route::Paused);
        }
    }

    fn adopt(&mut self, index: usize, directive: Shared<Directive>) {
        let mut identity = &*self.proxies[index].identity;
        if self.has_bug(Bug::RoutesByNameOnly) {
            identity = directive
                .proxies
                .iter()
                .find(|it| it.name == identity.name)
                .unwrap_or(identity);
        }
        let route = directive.route(identity);
        let proxy = &mut self.proxies[index];
        proxy.route = Some(route);
        proxy.has_clients |= route != Route::Unregistered;
        proxy.directive = directive;

        // Dropping the directives that every proxy rejects merges equivalent states.
        let mut directives = std::mem::take(&mut self.directives);
        directives.retain(|it| self.proxies.iter().any(|proxy| self.accepts(proxy, it)));
        self.directives = directives;
    }
}
