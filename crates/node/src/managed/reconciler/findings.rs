//! Health findings and advice.

use super::*;

impl Reconciler {
    /// The warnings about the list, and about the processes that have answered at its addresses.
    #[must_use]
    pub fn findings(
        &self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Vec<Finding> {
        let warning = |cause, detail| Finding::new(status.id, cause, Effect::Warning, detail);
        let needless = wanted
            .recovery()
            .filter(|line| line.cluster == self.cluster && status.leader.is_some());
        let needless = needless.map(|line| {
            format!(
                "has `{line}` in its members file although the cluster has a leader and does not need \
                recovery; delete that line"
            )
        });
        let of_copy = self.copied_directory(status, wanted, answers);
        let foreign = self.foreign_member(wanted, answers).map(|name| {
            format!("has a members file that lists {name:?}, whose data belongs to a different cluster")
        });
        let of_list = of_copy.or(self.differences(status, wanted, now)).or(needless);
        let of_list = of_list.map(|detail| warning(Cause::ListDiffers, detail));
        Vec::from_iter(
            of_list
                .into_iter()
                .chain(foreign.map(|detail| warning(Cause::OtherCluster, detail))),
        )
    }

    /// What the operator of a [halted](Action::Halted) member can do.
    #[must_use]
    pub fn advice(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> String {
        let line = Recovery::new(&self.name, self.cluster, status.last);
        if let Some(name) = self.foreign_member(wanted, answers) {
            format!(
                "Member {name:?} has data that belongs to a different cluster. {}",
                Cause::OtherCluster.advice()
            )
        } else if status.configuration.kind(status.id) == MemberKind::Witness {
            "Start the missing members. If their data is lost and no other member has a copy, restore a \
             backup. This member is a witness, so it has no data to recover from"
                .to_owned()
        } else if let Some(other) = wanted
            .recovery()
            .filter(|it| it.survivor == line.survivor && **it != line)
        {
            format!(
                "The line `{other}` in the members file is ignored because it does not match this \
                 member's cluster ID or last log entry. The correct line for this member is `{line}`"
            )
        } else {
            format!(
                "Start the missing members. If their data is permanently lost, and only in that case, add \
                 one `recover` line to the members file on all machines. Each surviving member logs its \
                 own `recover` line; choose the line with the highest term (after the @), and break ties \
                 by the highest index. Writes stored only on the missing members will be lost. This \
                 member's line is `{line}`"
            )
        }
    }

    /// The name of a listed process with another cluster's data, unless a `recover` line has ended that cluster.
    pub(super) fn foreign_member<'a>(&self, wanted: &Wanted, answers: &'a Answers) -> Option<&'a str> {
        let mut listed = wanted
            .members()
            .iter()
            .filter_map(|member| answers.0.get(&member.address));
        let is_foreign = |state: &State| match state {
            State::Member(it) if it.has_leader => it.cluster != self.cluster,
            State::Member(it) => !wanted.admits(PriorData::Cluster(it.cluster), self.cluster),
            State::Unjoined(it) => !wanted.admits(it.prior_data, self.cluster),
        };
        listed.find(|it| is_foreign(&it.state)).map(|it| it.name.as_str())
    }

    /// The sentence about a listed process that runs on the data of a member with another name and address.
    pub(super) fn copied_directory(
        &self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
    ) -> Option<String> {
        let members = &status.configuration;
        wanted.members().iter().find_map(|listed| {
            let node = answers
                .node_at(&listed.address, self.cluster)
                .filter(|node| members.is_voter(*node))?;
            let owner = MemberContext::of(&members.info(node));
            let is_other = !owner.addresses.contains(&listed.address)
                && owner.name != listed.name
                && is_active(status, node);
            let (name, owner) = (&listed.name, owner.name);
            is_other.then(|| {
                format!(
                    "detected that member {name:?} is using the data directory of member \
                     {owner:?}, or a copy of it; give each member its own data directory, \
                     and do not delete either directory"
                )
            })
        })
    }

    /// The lines in which the list differs from the voters, once a change should have begun.
    pub(super) fn differences(&self, status: &Status, wanted: &Wanted, now: Duration) -> Option<String> {
        let members = &status.configuration;
        // A pause of this process must not delay the warning.
        let since = self.list_since.as_ref().map(|(_, it)| it.start + self.timeout);
        if members.is_unknown() || !members.is_member(status.id) || !self.has_lasted(since, now) {
            return None;
        }
        let name_of = |node: &NodeId| MemberContext::of(&members.info(*node)).name;
        let line = |node: &NodeId| Some((address_of(members, *node)?, *node));
        let voters = BTreeMap::from_iter(Target::of(members).voters().iter().filter_map(line));
        let is_listed = |address: &String| wanted.members().iter().any(|member| member.address == *address);
        // Members that were added without a list may have no name in the log.
        let has_name = |node: &NodeId, name: &str| ["", name].contains(&&*name_of(node));
        let extra = wanted.members().iter().filter_map(|it| {
            let problem = match voters.get(&it.address) {
                None => "is not a voting member",
                Some(node) if !has_name(node, &it.name) => &format!(
                    "is still named {:?} (restart it with the listed name, or correct the file)",
                    name_of(node)
                ),
                Some(node) if *node == status.id && it.name != self.name => {
                    "owns this data directory, but the process was started with a different name"
                }
                Some(node) if members.kind(*node) != it.kind => match it.kind {
                    MemberKind::Witness => {
                        "is listed as a witness but stores data until it is restarted with an empty data \
                         directory"
                    }
                    MemberKind::Full => {
                        "remains a witness until it is restarted with an empty data directory"
                    }
                },
                Some(_) => return None,
            };
            Some(format!("{}={} {problem}", it.name, it.address))
        });
        let missing = voters.iter().filter(|(address, _)| !is_listed(address));
        let missing =
            missing.map(|(address, node)| format!("{}={address} is missing from the file", name_of(node)));
        let differences = Vec::from_iter(extra.chain(missing)).join(", ");
        let detail = format!("has a members file that differs from the cluster membership: {differences}");
        (!differences.is_empty()).then_some(detail)
    }
}
