//! Files as Windows and other editors save them.

use super::*;

const COMPOSE: &str = "services:\n  web:\n    image: web:${TAG}\n    env_file:\n      - web.env\n      \
                       - {path: raw.env, format: raw}\n    command: >\n      echo café\n      $GREETING\n    \
                       labels:\n      text: |\n        one\n        two\n";
const FILES: [(&str, &str); 4] = [
    ("compose.yaml", COMPOSE),
    (".env", "TAG=1.10\n# A comment\nGREETING='good day'\n"),
    ("web.env", "A=é\nB=\"one\ntwo\"\nTAG\n"),
    ("raw.env", "C=\"c\"\n"),
];

fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes_of).collect()
}

#[test]
fn reads_files_however_they_are_saved() {
    let expected = Fixture::new(&FILES).load();
    let web = json!({
        "image": "web:1.10", "command": ["echo", "café", "good", "day"], "labels": {"text": "one\ntwo\n"},
        "environment": {"A": "é", "B": "one\ntwo", "C": "\"c\"", "TAG": "1.10"}, "networks": {"default": null},
    });
    assert_eq!(expected.root["services"]["web"], web);
    type Save = fn(&str) -> Vec<u8>;
    let variants: [(&str, Save); 9] = [
        ("mark", |text| format!("\u{feff}{text}").into()),
        ("two marks", |text| format!("\u{feff}\u{feff}{text}").into()),
        ("CRLF", |text| text.replace('\n', "\r\n").into()),
        ("CR", |text| text.replace('\n', "\r").into()),
        ("mixed line ends", |text| text.replacen('\n', "\r\n", 2).into()),
        ("no final newline", |text| text.trim_end().into()),
        ("empty lines", |text| format!("\n\n{text}\n\n").into()),
        ("PowerShell", |text| utf16(&format!("\u{feff}{}", text.replace('\n', "\r\n")), u16::to_le_bytes)),
        ("UTF-16BE", |text| utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)),
    ];
    for (variant, save) in variants {
        let fixture = Fixture::new(&FILES.map(|(name, text)| (name, save(text))));
        assert_eq!(fixture.load(), expected, "{variant}");
        assert!(is_compose(Path::new("-"), Some(&save(COMPOSE))), "{variant}");
    }
}

#[test]
fn warns_about_an_invisible_character_in_a_value() {
    let warnings = Fixture::of(WEB).with_file(".env", "A=1\nB=pass\u{200b}word").load().warnings;
    assert_eq!(warnings, [".env:2: the line has an invisible character, such as a no-break space"]);
}

#[test]
fn names_the_cause_of_a_file_that_cannot_be_read() {
    Fixture::new(&[("compose.yaml", WEB.as_bytes()), (".env", b"A=1\nB=caf\xe9")])
        .refuses(&[".env: line 2 is not valid UTF-8; save the file as UTF-8"]);
    Fixture::new(&[("compose.yaml", utf16(WEB, u16::to_le_bytes))])
        .refuses(&["compose.yaml: the text is UTF-32, or UTF-16 without a byte order mark"]);
    for (text, advice) in [
        (WEB.replace("    ", "\t"), "indent with plain spaces"),
        (WEB.replace("  ", "\u{a0}\u{a0}"), "plain spaces"),
    ] {
        let errors = Fixture::of(&text).load().errors;
        assert!(matches!(&errors[..], [only] if only.contains(advice)), "{errors:?}");
    }
}
