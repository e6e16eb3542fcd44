//! Volumes, mounted files and secrets.

use super::*;

fn archive_names(archive: &[u8]) -> Vec<String> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(archive));
    archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string()).collect()
}

#[test]
fn converts_each_kind_of_mount() {
    let mut shop = Shop::new();
    shop.write("conf/app.ini", "x");
    shop.write("uploads/.gitkeep", "");
    shop.write("../shared.txt", "y");
    let text = "services:
  web:
    image: web
    volumes:
      - data:/a:ro
      - ./uploads:/b
      - ./conf:/c
      - /c/cache
      - ../shared.txt:/d:ro
      - /srv/www:/e
      - /etc/localtime:/etc/localtime:ro
      - {type: tmpfs, target: /f, tmpfs: {size: 1m}}
  backup: {image: backup, volumes_from: ['db:ro']}
  db: {image: db, volumes: ['data:/var/lib/db/'], x-platformd: {overlap: true}}
volumes: {data: }
";
    let deployed = shop.deploy(text);
    expect_lines(
        &deployed.warnings,
        &[(2, "--allow host-volumes=/srv/www"), (7, "read-only copy"), (11, "TZ")],
    );
    let seed = deployed.get("web", "/container/volumes/1/seed");
    assert_eq!(seed["entries"][".gitkeep"]["text"], "");
    let expected = json!([
        {"containerPath": "/a", "mode": "RO", "project": "data"},
        {"containerPath": "/b", "mode": "RW", "project": "local-uploads", "seed": seed},
        {"containerPath": "/c", "secret": "file.c", "unpack": true},
        {"containerPath": "/c/cache", "mode": "RW", "project": "anonymous-web-c-cache"},
        {"containerPath": "/d", "secret": "file.d", "unpack": true},
        {"containerPath": "/e", "mode": "RW", "hostPath": "/srv/www"},
    ]);
    assert_eq!(deployed.get("web", "/container/volumes"), expected);
    assert_eq!(deployed.parameters("web")[1], "tmpfs=/f:size=1048576");
    let archive = &deployed.converted.secrets["/shop/compose/web/file.c"];
    assert_eq!(archive_names(archive), ["content", "content/app.ini", "content/cache"]);
    let of_backup = json!([{"containerPath": "/var/lib/db", "mode": "RO", "project": "data"}]);
    assert_eq!(deployed.get("backup", "/container/volumes"), of_backup);
    let is_exclusive = |name| deployed.service(name).spec.as_ref().unwrap().is_exclusive_writer();
    assert_eq!(["web", "db"].map(is_exclusive), [true, false]);
    assert_eq!(shop.deploy(text).converted.secrets, deployed.converted.secrets);
}

#[test]
fn never_changes_what_a_path_or_a_volume_is() {
    let mut shop = Shop::new();
    shop.write("app.conf", "x");
    let text = "services:
  web: {image: web, volumes: ['./data:/data', './app.conf:/app.conf:ro', 'a:/a']}
  db: {image: db, volumes: ['b:/b']}
volumes:
  a: {x-platformd: {perInstance: false}}
  b: {x-platformd: {perInstance: true}}
";
    let first = shop.deploy(text);
    let per_instance = json!([{"containerPath": "b", "mode": "RW", "persistent": {"size": 128}},
        {"containerPath": "/b", "mode": "RW", "hostPath": "b"}]);
    assert_eq!(first.get("db", "/container/volumes"), per_instance);
    shop.write("data/rows", "written by a local run");
    let second = shop.deploy(text);
    assert_eq!(second.get("web", ""), first.get("web", ""));
    expect_lines(&second.warnings, &[(2, "the files in data are not sent")]);

    let errors = shop.convert(&text.replace("true", "no").replace("false", "true")).1.errors;
    assert_eq!(
        errors.iter().filter(|it| it.contains("would leave its data behind")).count(),
        2,
        "{errors:#?}"
    );
    fs::remove_file(shop.dir.path().join("shop/app.conf")).unwrap();
    shop.refuses(text, &[(2, "app.conf does not exist")]);
}

#[test]
fn refuses_data_that_cannot_travel() {
    let mut shop = Shop::new();
    shop.write("big/rows", "");
    fs::File::create(shop.dir.path().join("shop/big/rows")).unwrap().set_len(101 << 20).unwrap();
    let text = "services:
  db:
    image: db
    volumes:
      - ./big:/a
      - ./logs:/b
      - ./logs/db:/c
      - old:/d
      - nfs:/e
volumes:
  old: {external: true}
  nfs: {driver_opts: {type: nfs}}
";
    let expected = [
        (5, "volumes import FILE --app /shop"),
        (7, "one is in the other"),
        (12, "driver_opts"),
        (11, "no directory 'old'"),
    ];
    shop.refuses(text, &expected);
    shop.cluster.directories.insert("old".to_owned(), None);
    shop.refuses(text, &expected[..3]);
    Shop::of_deployer()
        .refuses("services:\n  db:\n    image: db\n    volumes: ['/srv:/a']\n", &[(4, "only an admin")]);
}

#[test]
fn mounts_secrets_and_configs() {
    let mut shop = Shop::new();
    shop.write("password.txt", "from-file");
    let deployed = shop.deploy(
        "services:
  web:
    image: web
    secrets: [password, {source: token, target: api, mode: 0400}, key]
    configs: [{source: site, target: /etc/site.conf}, blank]
secrets:
  password: {file: ./password.txt}
  token: {environment: TOKEN}
  key: {external: true, name: tls-key}
configs:
  site: {content: hello}
  blank: {content: ''}
",
    );
    let spec = deployed.service("web").spec.clone().unwrap();
    let describe = |volume: &platformd_core::domain::Volume| {
        let source = &platformd_core::domain::secret_name(&spec.secrets[volume.secret.as_ref().unwrap()]);
        let value = deployed.converted.secrets.get(source).filter(|_| !volume.unpack);
        let value = value.map_or(source.clone(), |it| String::from_utf8(it.clone()).unwrap());
        format!("{} {value} {:o}", volume.container_path, volume.file_mode.unwrap_or(0))
    };
    let expected = [
        "/blank /shop/compose/web/file.blank 0",
        "/etc/site.conf hello 0",
        "/run/secrets/api from-variable 400",
        "/run/secrets/key /shop/tls-key 0",
        "/run/secrets/password from-file 0",
    ];
    assert_eq!(spec.container.iter().flat_map(|it| &it.volumes).map(describe).collect::<Vec<_>>(), expected);
}

fn database(key: &str, options: &str) -> String {
    format!("services:\n  db: {{image: db, volumes: ['{key}:/data']}}\nvolumes:\n  {key}: {{{options}}}\n")
}

#[track_caller]
fn expect_directory(shop: &mut Shop, text: &str, directory: &str, warnings: &[(u32, &str)]) {
    let deployed = shop.deploy(text);
    assert_eq!(deployed.get("db", "/container/volumes/0/project"), directory);
    expect_lines(&deployed.warnings, warnings);
}

#[test]
fn follows_the_name_of_a_volume() {
    let shop = &mut Shop::new();
    expect_directory(shop, &database("db", "name: pg16"), "db", &[]);
    shop.refuses(&database("db", "name: pg17, external: true"), &[(4, "--directory named-pg17")]);
    expect_directory(shop, &database("db", "name: pg17"), "named-pg17", &[(4, "set 'name: pg16'")]);
    expect_directory(shop, &database("db", "name: pg17"), "named-pg17", &[]);
    expect_directory(shop, &database("rows", "name: pg16, external: true"), "db", &[]);
    expect_directory(shop, &database("rows", "name: pg18"), "rows", &[]);
}

#[test]
fn finds_directories_without_a_recorded_name() {
    for (existing, key, options) in [
        ("db", "db", "name: other, external: true"),
        ("shop_db", "db", ""),
        ("db", "rows", "name: shop_db"),
        ("named-pg17", "db", "name: pg17"),
    ] {
        let shop = &mut Shop::new();
        shop.cluster.directories.insert(existing.to_owned(), None);
        expect_directory(shop, &database(key, options), existing, &[]);
    }
    let shop = &mut Shop::new();
    shop.cluster.directories.insert("bd".to_owned(), None);
    expect_directory(shop, &database("db", ""), "db", &[(4, "set 'name: bd'")]);
    expect_directory(shop, &database("db", "name: bd"), "bd", &[]);
}

#[test]
fn keeps_data_when_external_comes_or_goes() {
    let shop = &mut Shop::new();
    expect_directory(shop, &database("db", ""), "db", &[]);
    for options in ["external: true", ""] {
        expect_directory(shop, &database("db", options), "db", &[(4, "keeps its data")]);
    }
}

#[test]
fn shares_a_directory_between_keys_with_one_name_unless_both_have_data() {
    let text =
        "services:\n  db: {image: db, volumes: ['b:/1', 'a:/2']}\nvolumes: {a: {name: x}, b: {name: x}}";
    expect_directory(&mut Shop::new(), text, "a", &[]);
    let shop = &mut Shop::new();
    shop.cluster.directories.extend(["a", "b"].map(|it| (it.to_owned(), None)));
    for _ in 0..2 {
        expect_directory(shop, text, "b", &[(3, "has the same name")]);
    }
}
