//! Checks the dependencies between the top-level modules of the `node` crate, including their unit tests.
//!
//! - The modules form no cycle.
//! - No other module uses `application`.
//! - No module imports through a re-export at the crate root, which could hide either violation.
//!
//! A dependency is a path that reaches the crate root through `crate` or `super`. Method calls are not resolved.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

/// The names at the crate root that each top-level module uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Fails with the first violation in the workspace at `root`.
pub(crate) fn check(root: &Path) -> Result<()> {
    check_sources(&root.join(SOURCES)).context(SOURCES)
}

fn check_sources(directory: &Path) -> Result<()> {
    let mut graph = Graph::new();
    read_modules(directory, &[], &mut graph)?;
    ensure!(
        graph.contains_key(APPLICATION),
        "the module `{APPLICATION}` is missing"
    );

    for (module, dependencies) in &graph {
        for dependency in dependencies {
            ensure!(
                graph.contains_key(dependency),
                "`{module}` uses the re-export `crate::{dependency}`; import from the defining module"
            );
            ensure!(
                dependency != APPLICATION,
                "`{module}` must not use `{APPLICATION}`; call the state machine through `contract`"
            );
        }
    }

    let mut acyclic = BTreeSet::new();
    for module in graph.keys() {
        check_acyclic(&graph, module, &mut Vec::new(), &mut acyclic)?;
    }
    Ok(())
}

/// Adds the files below `directory`, which belongs to the module with the path `parent`.
fn read_modules(directory: &Path, parent: &[&str], graph: &mut Graph) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let mut module = parent.to_vec();
        if name != "mod" && name != "lib" {
            module.push(&name);
        }
        let Some(&top_level) = module.first() else {
            continue;
        };

        if path.is_dir() {
            read_modules(&path, &module, graph)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path)?;
            let mut names = imports::root_names(&source, module.len());
            names.remove(top_level);
            let dependencies = graph.entry(top_level.to_owned()).or_default();
            dependencies.extend(names.into_iter().map(str::to_owned));
        }
    }
    Ok(())
}

/// Searches depth-first from `module`, which was reached through `path`.
fn check_acyclic<'a>(
    graph: &'a Graph,
    module: &'a str,
    path: &mut Vec<&'a str>,
    acyclic: &mut BTreeSet<&'a str>,
) -> Result<()> {
    if acyclic.contains(module) {
        return Ok(());
    }
    if let Some(start) = path.iter().position(|visited| *visited == module) {
        bail!("module cycle: {} -> {module}", path[start..].join(" -> "));
    }

    path.push(module);
    for dependency in &graph[module] {
        check_acyclic(graph, dependency, path, acyclic)?;
    }
    path.pop();
    acyclic.insert(module);
    Ok(())
}

const SOURCES: &str = "crates/node/src";
const APPLICATION: &str = "application";

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a correctly layered crate after adding one file to it.
    fn check_with(file: &str, source: &str) -> Result<(), String> {
        let directory = tempfile::tempdir().unwrap();
        for (file, source) in [
            ("lib.rs", "pub use crate::application::Typed;"),
            ("application/mod.rs", "use crate::contract::Machine;"),
            ("apply.rs", "use crate::storage::Storage;"),
            ("storage/mod.rs", "use super::contract::Machine;"),
            ("contract.rs", ""),
            (file, source),
        ] {
            let path = directory.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, source).unwrap();
        }
        check_sources(directory.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn downward_and_internal_dependencies_are_accepted() {
        assert_eq!(
            check_with("apply/view.rs", "use crate::{apply, contract};"),
            Ok(())
        );
    }

    #[test]
    fn indirect_cycle_is_rejected() {
        let error = check_with("contract/hooks.rs", "use crate::apply::Applier;").unwrap_err();
        assert_eq!(error, "module cycle: contract -> apply -> storage -> contract");
    }

    #[test]
    fn member_module_cannot_use_application() {
        let error = check_with("apply/view.rs", "use crate::application::Typed;").unwrap_err();
        assert!(error.starts_with("`apply` must not use `application`"), "{error}");
    }

    #[test]
    fn imports_through_reexports_are_rejected() {
        for source in ["use crate::Typed;", "use crate::*;"] {
            let error = check_with("apply/view.rs", source).unwrap_err();
            assert!(error.starts_with("`apply` uses the re-export"), "{error}");
        }
    }
}
