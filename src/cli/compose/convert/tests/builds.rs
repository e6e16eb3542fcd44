//! `build`.

use super::*;
use platformd_core::domain::Architecture;

#[test]
fn runs_equal_builds_once_and_after_those_that_they_need() {
    let text = "services:
  app:
    build: {context: ., additional_contexts: {base: 'service:base'}}
    image: team/app
  base: {build: base}
  cron: {image: 'docker.io/team/app:latest'}
  db: {image: postgres}
  worker:
    build: {context: ., additional_contexts: {base: 'service:base'}}
";
    let mut shop = Shop::of_deployer();
    let name = "cluster.invalid/shop/cron:arm64-0123456789abcdef0123";
    shop.built = Some([(id("/shop/cron"), name.to_owned())].into());
    let deployed = shop.deploy(text);
    let [base, app] = deployed.converted.builds.as_slice() else { panic!("expected two builds") };
    assert_eq!(
        (base.tags.join(" "), app.tags.join(" ")),
        ("shop-base".into(), "team/app shop-worker".into())
    );
    assert_eq!(app.apps, ["/shop/app", "/shop/worker", "/shop/cron"].map(id));
    assert!(app.recipe.options.contains(&"--build-context=base=docker-image://shop-base".to_owned()));
    let images = ["cron", "db"].map(|service| deployed.get(service, "/container/docker/image").clone());
    assert_eq!(images, [name, "postgres"]);

    shop.built = None;
    shop.refuses(text, &[(5, "--no-build needs an 'image'"), (9, "--no-build")]);
    let pulled = shop.deploy("services: {app: {build: ., image: team/app}}");
    assert!(pulled.converted.builds.is_empty() && pulled.get("app", "/container/docker/image") == "team/app");
}

#[test]
fn passes_the_keys_of_a_build_as_options() {
    let text = "services:
  web:
    build:
      context: src
      dockerfile: docker/Web
      target: release
      args: [MODE=a b, TOKEN, UNSET]
      no_cache: true
      extra_hosts: ['db:10.0.0.1']
      ssh: [default, git=key]
      secrets: [npm, {source: token, target: api}]
secrets:
  npm: {file: 'a,b'}
  token: {environment: TOKEN}
";
    let mut shop = Shop::new();
    shop.cluster.architectures.insert(Architecture::Arm64);
    let deployed = shop.deploy(text);
    let recipe = &deployed.converted.builds[0].recipe;
    let dir = recipe.context.strip_suffix("/src").unwrap();
    let expected = "--file=/src/docker/Web --platform=linux/arm64 --target=release --build-arg=MODE=a b \
        --build-arg=TOKEN=from-variable --no-cache=true --add-host=db:10.0.0.1 --ssh=default --ssh=git=/key \
        --secret=id=npm,\"src=/a,b\" --secret=id=api,env=TOKEN";
    assert_eq!(recipe.options.join(" ").replace(dir, ""), expected);
    assert_eq!(recipe.variables["TOKEN"], "from-variable");
    assert!(deployed.converted.request().secrets.is_empty(), "the secrets of a build stay with the caller");
}

#[test]
fn needs_a_platform_if_agents_differ() {
    let mut shop = Shop::new();
    shop.cluster.architectures.extend([Architecture::Amd64, Architecture::Arm64]);
    shop.refuses("services: {web: {build: .}}", &[(1, "a 'platform': linux/amd64 or linux/arm64")]);
    shop.refuses("services: {web: {build: ., platform: linux/s390x}}", &[(1, "no agent could run")]);
    for web in ["{build: ., platform: linux/arm64/v8}", "{build: {platforms: [linux/s390x, linux/arm64/v8]}}"]
    {
        let deployed = shop.deploy(&format!("services: {{web: {web}}}"));
        assert!(
            deployed.converted.builds[0].recipe.options.contains(&"--platform=linux/arm64/v8".to_owned())
        );
    }
}

#[test]
fn builds_dependencies_first() {
    let text = "services:
  app: {build: app, depends_on: [db]}
  db: {image: db, depends_on: [root]}
  root: {build: root}
";
    let builds = Shop::new().deploy(text).converted.builds;
    assert_eq!(Vec::from_iter(builds.iter().map(|build| build.service.as_str())), ["root", "app"]);
}
