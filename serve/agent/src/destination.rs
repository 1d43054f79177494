//! Who answers the commands on an agent or guest. Such a node is only a cache, so nothing may be added to it: nobody
//! would see that.

use dockless_registry::access::Action;
use dockless_rest::declaration::Requirement;
use dockless_rest::operations::Operation;

/// What a request of a command is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// This node, its machine, or a cached repository.
    Node,
    /// It reads or deletes in the registry.
    Registry,
    /// It adds to the registry, or needs the reports of containers, which only members have.
    Addition,
}

/// Who answers a request of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// This node.
    Here,
    /// A member, with the user's own login.
    Member,
    /// Nobody.
    Refused,
}

impl Subject {
    /// That of an operation. `names_cache`: whether the request names a cached repository, or only asks for those.
    #[must_use]
    pub fn of(operation: Operation, names_cache: bool) -> Self {
        use Operation as O;
        let declaration = operation.declaration();
        match (operation, declaration.requires) {
            (O::AdoptBlob | O::RenameRepository | O::CancelRename | O::ListRunning | O::ForgetMachine, _) => {
                Self::Addition
            }
            _ if declaration.path.starts_with("/volumes") => Self::Node,
            (
                O::CancelUploads | O::Collect | O::ShowStatus | O::ShowTrust | O::ListEngines | O::ListCaches,
                _,
            )
            | (_, Requirement::Nothing | Requirement::State | Requirement::Operator) => Self::Node,
            (_, Requirement::Repository(Action::Push) | Requirement::InBody(Action::Push)) => Self::Addition,
            (_, Requirement::Repository(_) | Requirement::InBody(_) | Requirement::List) if names_cache => {
                Self::Node
            }
            (
                _,
                Requirement::Repository(_)
                | Requirement::InBody(_)
                | Requirement::List
                | Requirement::Login
                | Requirement::Owner
                | Requirement::Administrator,
            ) => Self::Registry,
        }
    }

    /// An agent has no login of its user, so it shows what it has itself.
    #[must_use]
    pub fn destination(self, is_guest: bool) -> Destination {
        match (self, is_guest) {
            (Self::Node, _) | (Self::Registry, false) => Destination::Here,
            (Self::Registry | Self::Addition, true) => Destination::Member,
            (Self::Addition, false) => Destination::Refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use dockless_rest::declaration::Method;

    use super::*;

    #[test]
    fn a_guest_itself_changes_only_its_machine_and_its_role() {
        for operation in Operation::ALL.iter().copied() {
            let declaration = operation.declaration();
            let is_here = Subject::of(operation, false).destination(true) == Destination::Here;
            let is_of_node =
                ["/volumes", "/swarm", "/cluster", "/prefetch", "/gc", "/uploads", "/backup", "/storage"]
                    .iter()
                    .any(|start| declaration.path.starts_with(start));
            assert!(!is_here || declaration.method == Method::Get || is_of_node, "{operation:?}");
        }
    }

    #[test]
    fn nothing_is_added_to_a_cache_under_any_name() {
        for operation in
            [Operation::SetTag, Operation::AdoptBlob, Operation::RequestScans, Operation::RenameRepository]
        {
            for (names_cache, is_guest) in [(false, false), (false, true), (true, false), (true, true)] {
                assert_ne!(Subject::of(operation, names_cache).destination(is_guest), Destination::Here);
            }
        }
        assert_eq!(Subject::of(Operation::DeleteTag, true).destination(true), Destination::Here);
    }
}
