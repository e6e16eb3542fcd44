//! Checks what `apply` reaches outside its own folder, since an edit there changes how the logs of earlier releases replay.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::calls::{Item, Items, items};
use super::sources::{Source, root, sources};
use super::{LAYERS, expect_none};

const LIST: &str = "tests/it/tidy/apply_reach.txt";
const APPLY: &str = "src/core/state/apply/";
const FROZEN: &str = "src/core/state/frozen/";

fn state_and_domain() -> Vec<Source> {
    sources("src/core/state").into_iter().chain(sources("src/core/domain")).collect()
}

fn is_apply(item: &Item<'_>) -> bool {
    item.file.path.starts_with(APPLY) && item.label() == "apply"
}

/// FNV-1a. It skips commas, which rustfmt adds when it breaks a line.
fn checksum(item: &Item<'_>) -> u32 {
    let bytes = item.tokens.iter().filter(|token| **token != ",").flat_map(|it| it.bytes().chain([b' ']));
    bytes.fold(0x811c_9dc5, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// A line of the list without its checksum.
fn name(line: &str) -> &str {
    line.rsplit_once(' ').map_or(line, |(name, _)| name)
}

fn differences(listed: &BTreeSet<&str>, reached: &BTreeSet<&str>) -> Vec<String> {
    let has = |lines: &BTreeSet<&str>, line: &str| lines.iter().any(|other| name(other) == name(line));
    let new = reached.difference(listed).map(|line| match has(listed, line) {
        true => format!("{}: was edited", name(line)),
        false => format!("{}: is reached, but not listed", name(line)),
    });
    let gone = listed.difference(reached).filter(|line| !has(reached, line));
    new.chain(gone.map(|line| format!("{}: is listed, but not reached", name(line)))).collect()
}

#[test]
fn apply_reaches_only_listed_and_unchanged_code() {
    let files = state_and_domain();
    let all = Items::new(files.iter().flat_map(items).collect());
    let outside = all.reached_from(is_apply).into_iter().filter(|item| !item.file.path.starts_with(APPLY));
    let line = |item: &Item<'_>| {
        format!(
            "{} {} {:08x}\n",
            item.file.path.trim_start_matches("src/core/"),
            item.label(),
            checksum(item)
        )
    };
    let reached: String = outside.map(line).collect::<BTreeSet<_>>().into_iter().collect();
    let listed = fs::read_to_string(root().join(LIST)).unwrap();
    let found = differences(&listed.lines().collect(), &reached.lines().collect());
    let new_list = Path::new(env!("CARGO_TARGET_TMPDIR")).join("apply_reach.txt");
    fs::write(&new_list, &reached).unwrap();
    assert!(
        found.is_empty(),
        "\n{}\n\nEvery command of an earlier release must keep its effect. To change a decision of the leader, undo this, \
         and write a new function in `planner` or `policy`. If old logs give the same state as before, as after a renaming \
         or for a new command, accept the change:\n\n    cp {} {LIST}\n",
        found.join("\n"),
        new_list.display()
    );
}

#[test]
fn frozen_rules_are_reached_by_apply() {
    let files = state_and_domain();
    let all = Items::new(files.iter().flat_map(items).collect());
    let reached: BTreeSet<String> = all.reached_from(is_apply).into_iter().map(Item::label).collect();
    let unreached =
        all.all.iter().filter(|it| it.file.path.starts_with(FROZEN) && !reached.contains(&it.label()));
    let advice = "`apply` does not reach it; move it to `planner`, `policy` or `responses`";
    expect_none(
        &unreached.map(|it| format!("{}: {}: {advice}", it.file.path, it.label())).collect::<Vec<_>>(),
    );
}

/// Any module of the core can add methods to the types of `state` and `domain`, and a call of one needs no import. So only
/// this keeps `apply` from calling the planner.
#[test]
fn modules_call_no_methods_of_higher_layers() {
    let files = sources("src");
    let mut declared: BTreeSet<(&str, &str)> = BTreeSet::new();
    for file in &files {
        let types = file
            .code
            .lines()
            .filter_map(|it| it.strip_prefix("pub struct ").or(it.strip_prefix("pub enum ")));
        let names = types.filter_map(|rest| rest.split([' ', '<', '(']).next());
        declared.extend(names.map(|name| (file.module_name(), name)));
    }
    let all: Vec<Item<'_>> = files.iter().flat_map(items).filter(Item::is_method).collect();
    let added = all.iter().filter(|item| {
        let is_type_of = |module: &str| item.owner.is_some_and(|owner| declared.contains(&(module, owner)));
        item.file.path.starts_with("src/core/")
            && (is_type_of("state") || is_type_of("domain"))
            && !is_type_of(item.file.module_name())
    });
    let mut violations = Vec::new();
    for method in added {
        let namesakes = all.iter().filter(|other| other.name == method.name);
        let homes: BTreeSet<&str> = namesakes.map(|other| other.file.module_name()).collect();
        let may_call = |module: &str| {
            let allowed = LAYERS.iter().filter(|(name, _)| *name == module).flat_map(|(_, allowed)| *allowed);
            allowed.chain([&module]).any(|other| homes.contains(other))
        };
        let (call, home) = (format!(".{}(", method.name), method.file.module_name());
        for file in files.iter().filter(|file| !may_call(file.module_name()) && file.code.contains(&call)) {
            violations.push(format!("{}: must not call `{}` of `{home}`", file.path, method.label()));
        }
    }
    expect_none(&violations);
}

#[test]
fn reach_check_detects_known_changes() {
    let reached = |helper: &str| {
        let code = format!(
            "pub(in crate::state) fn apply(state: &ClusterState) {{\n    state.rule();\n}}\n\
             impl ClusterState {{\n    fn rule(&self) -> u8 {{\n        {helper}\n    }}\n    fn other(&self) {{}}\n}}\n\
             const LIMIT: u8 = 1;\n"
        );
        let file = Source { path: format!("{APPLY}mod.rs"), text: String::new(), code };
        let all = Items::new(items(&file));
        let lines =
            all.reached_from(is_apply).into_iter().map(|it| format!("{} {}\n", it.label(), checksum(it)));
        lines.collect::<String>()
    };
    let compare =
        |old: &str, new: &str| differences(&reached(old).lines().collect(), &reached(new).lines().collect());
    assert_eq!(compare("min(LIMIT, 2)", "min(\n            LIMIT,\n            2,\n        )"), [""; 0]);
    assert_eq!(
        compare("LIMIT", "self.other()"),
        [
            "ClusterState::other: is reached, but not listed",
            "ClusterState::rule: was edited",
            "LIMIT: is listed, but not reached"
        ]
    );
}
