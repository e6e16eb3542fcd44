//! Archives of persistent volumes keep what a database needs, and an archive cannot write outside its volume.

use std::cell::Cell;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;

use platformd::agent::driver::volume_archive::{export, import, import_directory};
use tar::{Builder, EntryType, Header};

fn archive_of(dir: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    export(dir, &mut archive, || true).unwrap();
    archive
}

#[test]
fn keeps_content_modes_owners_and_links() {
    let dir = tempfile::tempdir().unwrap();
    let (from, to) = (dir.path().join("from"), dir.path().join("volumes/to"));
    let long_name = format!("data/db/{}", "n".repeat(200));
    fs::create_dir_all(from.join("data/db/empty")).unwrap();
    fs::write(from.join(&long_name), "rows").unwrap();
    fs::write(from.join("data/program"), "").unwrap();
    File::create(from.join("data/sparse")).unwrap().set_len(1 << 20).unwrap();
    symlink("/nowhere", from.join("data/link")).unwrap();
    let _socket = UnixListener::bind(from.join("data/socket")).unwrap();
    let kept = [("data", 0o2750), ("data/db", 0o700), ("data/db/empty", 0o500), (&long_name, 0o600)];
    for (name, mode) in kept.into_iter().chain([("data/program", 0o4755)]) {
        if rustix::process::geteuid().is_root() {
            chown(from.join(name), Some(1234), Some(5678)).unwrap();
        }
        fs::set_permissions(from.join(name), Permissions::from_mode(mode)).unwrap();
    }
    import(&to, archive_of(&from).as_slice()).unwrap();
    let describe = |path: &Path| path.metadata().map(|it| (it.mode(), it.uid(), it.gid())).unwrap();
    for (name, _) in kept {
        assert_eq!(describe(&to.join(name)), describe(&from.join(name)), "{name}");
    }
    assert_eq!(fs::read_to_string(to.join(&long_name)).unwrap(), "rows");
    assert_eq!(fs::read(to.join("data/sparse")).unwrap(), vec![0; 1 << 20]);
    assert_eq!(to.join("data/link").read_link().unwrap(), Path::new("/nowhere"));
    assert_eq!(describe(&to.join("data/program")).0 & 0o7777, 0o755);
    assert!(!to.join("data/socket").exists());
}

/// Writes names as they are, which the builder's own functions refuse.
fn archive_with(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, name, target) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_mode(0o777);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header.set_cksum();
        builder.append(&header, std::io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn refuses_bad_archive_and_leaves_nothing() {
    use EntryType::{Char, Directory, Link, Regular, Symlink};
    let dir = tempfile::tempdir().unwrap();
    let (outside, volumes) = (dir.path().join("outside"), dir.path().join("volumes"));
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "kept").unwrap();
    let mode = outside.metadata().unwrap().mode();
    let (out, absolute) = (outside.to_str().unwrap(), format!("{}/new", outside.display()));
    let link = (Symlink, "data/link", out);
    let good = archive_with(&[(Regular, "data/a", ""), (Regular, "data/b", "")]);
    for (archive, expected) in [
        (archive_with(&[(Regular, "data/../../../outside/new", "")]), "without '..'"),
        (archive_with(&[(Regular, &absolute, "")]), "relative path"),
        (archive_with(&[link, (Regular, "data/link/new", "")]), "symbolic link"),
        (archive_with(&[link, (Directory, "data/link", "")]), "symbolic link"),
        (archive_with(&[link, (Link, "data/hard", "data/link/file")]), "symbolic link"),
        (archive_with(&[(Link, "data/hard", "../../outside/file")]), "without '..'"),
        (archive_with(&[(Directory, "data/link", ""), link]), "data/link"),
        (archive_with(&[(Symlink, "data", out)]), "only directories at the top"),
        (archive_with(&[(Char, "data/device", "")]), "expected a file"),
        (archive_with(&[]), "expected 1 to"),
        (good[..512].to_vec(), "incomplete"),
        (good[..700].to_vec(), "incomplete"),
        (vec![b'x'; 2000], "expected an uncompressed tar archive"),
    ] {
        let error = import(&volumes.join("new"), archive.as_slice()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error} instead of {expected}");
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 0, "{error}");
        assert_eq!((fs::read_dir(&outside).unwrap().count(), outside.metadata().unwrap().mode()), (1, mode));
    }
    import(&volumes.join("new"), good.as_slice()).unwrap();
}

#[test]
fn interrupted_export_cannot_be_imported() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("from/data/db")).unwrap();
    let (checks, mut archive) = (Cell::new(0), Vec::new());
    let error =
        export(&dir.path().join("from"), &mut archive, || checks.replace(checks.get() + 1) < 3).unwrap_err();
    assert_eq!((error.to_string().as_str(), archive.len()), ("a task has started to use the volume", 1024));
    assert!(
        import(&dir.path().join("to"), archive.as_slice()).unwrap_err().to_string().contains("incomplete")
    );
}

/// The output of a script that runs in `dir`.
fn output_of(dir: &Path, script: &str) -> Vec<u8> {
    let output = std::process::Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[test]
fn imports_one_directory_as_tar_and_gzip_write_it() {
    let (from, volumes) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    output_of(from.path(), "mkdir base; echo rows >a; ln a base/b; ln -s base link; chmod 750 .");
    if rustix::process::geteuid().is_root() {
        chown(from.path(), Some(999), Some(998)).unwrap();
    }
    let scripts = [
        "tar -c .",
        "tar --format=pax -cz .",
        "tar -cz .; head -c 5000 /dev/zero",
        "tar -c . | head -c 700 | gzip; tar -c . | tail -c +701 | gzip",
    ];
    for (at, script) in scripts.into_iter().enumerate() {
        let to = volumes.path().join(at.to_string());
        import_directory(&to, "db", output_of(from.path(), script).as_slice()).unwrap();
        let describe = |path: &Path| path.metadata().map(|it| (it.mode(), it.uid(), it.gid())).unwrap();
        assert_eq!(describe(&to.join("db")), describe(from.path()), "{script}");
        assert_eq!(fs::read_to_string(to.join("db/link/b")).unwrap(), "rows\n");
        assert_eq!(to.join("db/a").metadata().unwrap().nlink(), 2);
    }
}

#[test]
fn refuses_a_directory_that_is_cut_damaged_empty_or_too_large() {
    let (from, volumes) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let packed = output_of(from.path(), "mkdir data empty; seq 300 >data/rows; tar -C data -cz .");
    let refuses = |directory: &str, archive: &[u8], expected: &str| {
        let error =
            import_directory(&volumes.path().join("new"), directory, archive).unwrap_err().to_string();
        assert!(error.contains(expected), "{error} instead of {expected}");
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 0, "{error}");
    };
    for length in 0..packed.len() {
        refuses("db", &packed[..length], "incomplete");
    }
    let mut damaged = packed.clone();
    damaged[packed.len() - 6] ^= 1;
    refuses("db", &damaged, "damaged");
    refuses("../db", &packed, "must be a name");
    refuses("db", &output_of(from.path(), "tar -C empty -c ."), "is empty");
    refuses("db", &output_of(from.path(), "tar -c data"), "instead of its content");
    refuses("db", &archive_with(&[(EntryType::Symlink, ".", "elsewhere")]), "only directories");
    let mut huge = Header::new_gnu();
    huge.set_path("rows").unwrap();
    huge.set_size(1 << 60);
    huge.set_cksum();
    refuses("db", huge.as_bytes(), "too little free space");
}

#[test]
fn imports_sparse_files_whole_or_refuses_them() {
    let (from, volumes) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let long = format!("base/{}", "n".repeat(120));
    let script = format!(
        "mkdir base; truncate -s 8M holes {long}; ln {long} link; echo after >z
         for at in $(seq 1 70); do echo $at | dd of={long} bs=64K seek=$at conv=notrunc status=none; done
         printf end >>{long}; chmod 4640 {long}; touch -d 2020-02-02 {long}"
    );
    output_of(from.path(), &script);
    if rustix::process::geteuid().is_root() {
        chown(from.path().join(&long), Some(999), Some(998)).unwrap();
    }
    for (at, script) in
        ["tar -Sc .", "tar -S --format=posix -c .", "tar -S --format=posix -cz ."].iter().enumerate()
    {
        let to = volumes.path().join(at.to_string());
        import_directory(&to, "db", output_of(from.path(), script).as_slice()).unwrap();
        output_of(from.path(), &format!("diff -r . {}/db", to.display()));
        let [source, copy] = [from.path(), &to.join("db")].map(|dir| dir.join(&long).metadata().unwrap());
        let describe = |it: &fs::Metadata| (it.uid(), it.gid(), it.mtime(), it.nlink());
        assert_eq!((describe(&copy), copy.mode() & 0o7777), (describe(&source), 0o640), "{script}");
        assert!(copy.blocks() * 512 < copy.len() / 2, "{script}");
    }
    for version in ["0.0", "0.1"] {
        let archive =
            output_of(from.path(), &format!("tar -S --format=posix --sparse-version={version} -c ."));
        let error = import_directory(&volumes.path().join("new"), "db", archive.as_slice()).unwrap_err();
        assert!(error.to_string().contains("this kind of sparse file cannot be read"), "{error}");
    }
}

/// A sparse file of 8 bytes.
fn sparse_archive(name: &str, map: &str, data: &str) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    let records = [("major", "1"), ("minor", "0"), ("name", name), ("realsize", "8")];
    let records = records.map(|(key, value)| (format!("GNU.sparse.{key}"), value));
    builder
        .append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_bytes())))
        .unwrap();
    let (content, mut header) = (format!("{map:\0<512}{data}"), Header::new_ustar());
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(content.len() as u64);
    builder.append_data(&mut header, "data/GNUSparseFile.0/file", content.as_bytes()).unwrap();
    builder.into_inner().unwrap()
}

#[test]
fn refuses_what_it_cannot_read_whole() {
    let (from, volumes) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (to, tar) = (volumes.path().join("new"), |script| output_of(from.path(), script));
    tar("mkdir data other odd; echo 1 >data/a; echo 2 >other/b");
    fs::write(from.path().join(format!("odd/{}\nx", "n".repeat(120))), "").unwrap();
    let mut zeroed = tar("tar -c data other");
    zeroed[1536..2048].fill(0);
    for (archive, expected) in [
        (tar("tar -c data; tar -c other"), "other data follows"),
        (tar("tar -cz data; tar -cz other"), "other data follows"),
        (zeroed, "other data follows"),
        (tar("tar --format=posix -c odd"), "its name cannot be read"),
        (sparse_archive("data/../../file", "1\n2\n2\n", "ab"), "without '..'"),
        (sparse_archive("data/file", "1\n7\n2\n", "ab"), "map of its holes"),
        (sparse_archive("data/file", "2\n2\n1\n2\n1\n", "ab"), "map of its holes"),
        (sparse_archive("data/file", "1\n2\n3\n", "ab"), "map of its holes"),
        (sparse_archive("data/file", "1\n2\n1\n", "ab"), "map of its holes"),
        (sparse_archive("data/file", "2\n2\n2\n", "ab"), "map of its holes"),
        (sparse_archive("data/file", "1\n18446744073709551615\n2\n", "ab"), "map of its holes"),
        (sparse_archive("data/file", "99999999999\n", "ab"), "too many holes"),
    ] {
        let error = import(&to, archive.as_slice()).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error} instead of {expected}");
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 0, "{error}");
    }
    import(&to, sparse_archive("data/file", "1\n2\n2\n", "ab").as_slice()).unwrap();
    assert_eq!(fs::read(to.join("data/file")).unwrap(), b"\0\0ab\0\0\0\0");
}
