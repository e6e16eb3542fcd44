//! Cycles, and files that would grow without end.

use super::*;

#[track_caller]
fn refuses_once(fixture: &Fixture, part: &str) {
    let errors = fixture.load().errors;
    assert!(matches!(&errors[..], [only] if only.contains(part)), "{errors:#?}");
}

fn repeat(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|index| line(index) + "\n").collect()
}

#[test]
fn refuses_cycles() {
    refuses_once(&Fixture::web("extends: web"), "compose.yaml:4: the services extend each other");
    refuses_once(&Fixture::web("extends: {file: compose.yaml, service: web}"), "extend each other");
    let including = Fixture::of("include: [a.yaml]").with_file("a.yaml", "include: [./compose.yaml]");
    refuses_once(&including, "a.yaml:1: the files include each other");
    let diamond = "services: {a: {depends_on: [b, c]}, b: {depends_on: [d]}, c: {depends_on: [d]}, d: {}}";
    assert_eq!(Fixture::of(diamond).load().errors, [""; 0]);
    refuses_once(&Fixture::of(&diamond.replace("d: {}", "d: {links: [a]}")), "'d' depends on itself");
}

#[test]
fn limits_nesting() {
    refuses_once(&Fixture::web(&format!("x-a: {}{}", "[".repeat(70), "]".repeat(70))), "nest deeper than 64");
    let aliases = repeat(1000, |at| format!("x-{}: &a{} [*a{at}]", at + 1, at + 1));
    refuses_once(&Fixture::of(&format!("x-0: &a0 a\n{aliases}")), "nest deeper than 64");
    refuses_once(&Fixture::web(&format!("user: {}{}", "${A:-".repeat(99), "}".repeat(99))), "deeper than 16");
    let services = repeat(17, |at| format!("  s{at}: {{extends: s{}}}", at + 1));
    refuses_once(&Fixture::of(&format!("services:\n{services}  s17: {{}}")), "'extends' must not nest");
    // Through the link, the file has a new path each time.
    let linked = Fixture::of("include: [again/compose.yaml]");
    std::os::unix::fs::symlink(".", linked.directory.join("again")).unwrap();
    refuses_once(&linked, "'include' must not nest");
}

#[test]
fn limits_growth() {
    let too_large = "a project may have 200000 values and 32 MiB of text";
    let lists = repeat(40, |at| format!("x-{}: &a{} [*a{at}, *a{at}]", at + 1, at + 1));
    refuses_once(&Fixture::of(&format!("x-0: &a0 a\n{lists}")), too_large);
    let merges = repeat(25, |at| format!("x-{}: &a{} {{<<: [*a{at}, *a{at}]}}", at + 1, at + 1));
    refuses_once(&Fixture::of(&format!("x-0: &a0 {{}}\n{merges}")), too_large);
    refuses_once(&Fixture::web("ports: [1-65535, 1-65535/udp]"), too_large);
    let large = "a".repeat(1 << 20);
    refuses_once(
        &Fixture::web(&format!("x-a: [{}]", "$A,".repeat(40))).with_variable("A", &large),
        too_large,
    );
    let doubling = format!("A=aaaa\n{}", "A=$A$A\n".repeat(19));
    refuses_once(
        &Fixture::of(WEB).with_file(".env", &doubling),
        ".env:20: with its variables, a value may have 1 MiB",
    );
    refuses_once(&Fixture::of(&large.repeat(5)), "compose.yaml: the file is larger than 4 MiB");
}
