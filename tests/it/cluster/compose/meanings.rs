//! What containers see of relative mounts, and what follows their ends.

use platformd::testkit::image::docker;

use super::*;

#[test]
fn seeds_once_for_the_user_and_mounts_large_trees() {
    let Some(image) = TestImage::shared("v1") else { return };
    let Some(cluster) = a_cluster(free_port()) else { return };
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    ["storage/logs", "uploads", "source"]
        .iter()
        .for_each(|dir| fs::create_dir_all(shop.dir.join(dir)).unwrap());
    shop.write("storage/logs/.gitignore", "seeded");
    shop.write("db.sqlite", "");
    let noise = (0..20_000).map(|at: u32| platformd::domain::fingerprint(at.to_string()).to_string());
    shop.write("source/noise", &noise.collect::<String>());
    std::os::unix::fs::symlink("/version", shop.dir.join("source/link")).unwrap();
    shop.write(
        "compose.yaml",
        "services:
  app:
    image: $IMAGE
    user: '1001:1001'
    entrypoint: [sh, -ex, /mnt/run]
    volumes: ['./storage:/storage', './uploads:/mnt/uploads', './db.sqlite:/db', './source:/mnt:ro']
    x-platformd: {completion: required}
",
    );
    let files = "/storage/logs/.gitignore /storage/logs/new /mnt/uploads/new /db";
    let first =
        "test $(cat /storage/logs/.gitignore) = seeded; test $(cat /mnt/link) = v1; test ! -e /mnt/mesos";
    shop.write("source/run", &format!("{first}; for file in {files}; do echo written >$file; done"));
    fs::set_permissions(shop.dir.join("source/run"), fs::Permissions::from_mode(0o600)).unwrap();
    shop.run("deploy . --dry-run", 0, &["would be created"]);
    shop.run("deploy .", 0, &["neither encrypted nor backed up", "/shop/app: finished"]);
    shop.run("deploy . --dry-run --exit-code", 0, &[]);

    shop.run("delete --yes shop", 0, &[]);
    shop.write("db.sqlite", "local");
    shop.write("source/run", &format!("for file in {files}; do test $(cat $file) = written; done"));
    shop.run("deploy .", 0, &["sent 1 of 1 layers", "/shop/app: finished"]);
}

#[test]
fn replaces_a_stopped_server_but_no_failed_command() {
    let Some(image) = TestImage::shared("v1") else { return };
    let Some(cluster) = a_cluster(free_port()) else { return };
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    shop.write(
        "compose.yaml",
        r#"services:
  db:
    image: $IMAGE
    entrypoint: [sh, -c, 'trap "exit 0" TERM; echo >/up; sleep 600 & wait']
  import: {image: $IMAGE, restart: 'no', entrypoint: [sh, -c, 'echo already exists; exit 3']}
"#,
    );
    shop.run("deploy .", 6, &["already exists", "it runs again at the next deploy"]);
    let task = cluster.running("/shop/db", 1)[0]["id"].clone();
    let filter = format!("label=MESOS_TASK_ID={}", task.as_str().unwrap());
    let container = docker(&["ps", "--quiet", "--filter", &filter]).unwrap();
    eventually("the trap", || docker(&["exec", container.trim(), "cat", "/up"]).ok());
    docker(&["stop", container.trim()]).unwrap();
    eventually("another task", || (cluster.running("/shop/db", 1)[0]["id"] != task).then_some(()));
    shop.run("ps shop/import", 0, &["has failed"]);
}

#[test]
fn fills_a_volume_at_a_link_of_the_image() {
    let Some(image) = TestImage::with_program("linked", Path::new("/bin/ln")) else { return };
    let Some(cluster) = a_cluster(free_port()) else { return };
    let prepare = "mkdir /real; echo x >/real/file; ln -s ../real /etc/data";
    let container =
        docker(&["create", "--network=none", "--entrypoint=sh", image.name(), "-ec", prepare]).unwrap();
    let committed = docker(&["start", "--attach", container.trim()])
        .and_then(|_| docker(&["commit", container.trim(), image.name()]));
    docker(&["rm", container.trim()]).and(committed).unwrap();
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    shop.write(
        "compose.yaml",
        "volumes: {data: }
services:
  app: {image: $IMAGE, restart: 'no', entrypoint: [cat, /etc/data/file], volumes: ['data:/etc/data']}
",
    );
    shop.run("deploy .", 0, &["/shop/app: finished"]);
}
