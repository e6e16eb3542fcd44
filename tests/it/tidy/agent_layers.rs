//! Checks that the agent's core depends on no module of the agent that does I/O.

use super::expect_none;
use super::sources::{Source, names_after, sources};

/// What the core and the types below it may take from the root of their crate.
const ALLOWED: &[&str] = &["core", "driver_types", "secret_mask", "PrivatePorts", "ProjectTasks"];

fn violations(file: &Source) -> Vec<String> {
    let depth = file.path.trim_start_matches("src/agent/").split('/').count();
    let mut used = names_after("crate::", &file.code);
    used.extend(names_after(&"super::".repeat(depth), &file.code));
    used.retain(|used| !ALLOWED.contains(&used.as_str()));
    let imports = used.iter().map(|used| format!("{}: the core must not use `{used}`", file.path));
    imports.chain(file.lines_with("tokio").map(|at| format!("{at}: the core is synchronous"))).collect()
}

#[test]
fn core_of_the_agent_depends_on_no_driver() {
    let mut files = sources("src/agent");
    files.retain(|file| file.path.starts_with("src/agent/core") || file.path == "src/agent/driver_types.rs");
    assert!(files.len() > 10, "the core has moved");
    expect_none(&files.iter().flat_map(violations).collect::<Vec<_>>());
}

#[test]
fn agent_layer_check_detects_known_violations() {
    let count = |path: &str, code: &str| {
        violations(&Source { path: format!("src/agent/{path}"), text: String::new(), code: code.to_owned() })
            .len()
    };
    assert_eq!(count("core.rs", "use super::driver::TaskHandle;"), 1);
    assert_eq!(count("core/task.rs", "use crate::{checks, driver_types}; use super::super::driver;"), 2);
    assert_eq!(count("core/task.rs", "use tokio::time::timeout;"), 1);
    assert_eq!(count("core/task.rs", "use super::record; use crate::driver_types::Ended;"), 0);
}
