//! The routes of platformd's own API.

use super::{
    app_logs, backup, brake, definitions, deployments, drain, endpoints, events, exec, files, flags, images,
    instances, logs, member_changes, rebalance, resilience, status, stored_images, tokens, usage, what_if,
};
use crate::route::Permission::{Admin, Deploy, Public, View};
use crate::route::Scoping::{Filtered, Handler, Open, Path};
use crate::route::ServedBy::{AnyMaster, LeaderIfReachable, LeaderUnlessStream};
use crate::route::{
    BYTES, Dialect, DialectRules, FLAG, NUMBER, Route, STRING, TEXT, Wildcard, by_suffix, route,
};
use crate::v1::{
    apps, authority, certificates, frameworks, join, projects, prometheus, quotas, recoveries, secrets,
    settings, volume_backups, volume_moves, volumes,
};
use platformd_core::api_types::volumes::TAR;

const LOG_QUERY: &str = "follow tail since until grep previous timestamps";

const WILDCARDS: &[Wildcard] = &[
    Wildcard { prefix: "/v1/apps/", patterns: &["/v1/apps/{*rest}"], select: by_suffix },
    Wildcard { prefix: "/v1/projects/", patterns: &["/v1/projects/{*rest}"], select: by_suffix },
    secrets::WILDCARD,
];

pub(crate) static RULES: DialectRules = DialectRules {
    dialect: Dialect::Native,
    wildcards: WILDCARDS,
    rejects_unknown_parameters: true,
    ..DialectRules::DEFAULT
};

pub(crate) fn all() -> Vec<Route> {
    [listed_here(), super::grants::routes(), super::sign_on::routes()].into_iter().flatten().collect()
}

fn listed_here() -> Vec<Route> {
    vec![
        route("GET /v1/agents", View, super::agents, "List agents")
            .scoped(Filtered)
            .query("stale")
            .ok("AgentList"),
        route("DELETE /v1/agents/{agent}", Admin, drain::remove, "Remove a lost agent")
            .query("force")
            .ok("Agent"),
        route("GET /v1/agents/{agent}/drain", View, drain::show, "Show an agent and its drain")
            .query("stale")
            .ok("Agent"),
        route("POST /v1/agents/{agent}/drain", Admin, drain::start, "Drain an agent")
            .body("DrainRequest")
            .ok("Agent"),
        route("DELETE /v1/agents/{agent}/drain", Admin, drain::end, "End a drain").ok("Agent"),
        route(
            "GET /v1/agents/{agent}/metrics",
            View,
            prometheus::agent_metrics,
            "Read the metrics of an agent",
        )
        .ok(TEXT)
        .served_by(AnyMaster),
        route("GET /v1/app-data", View, super::app_data::list, "List which data apps have, and where")
            .scoped(Filtered)
            .query("app stale")
            .parameter("agent", STRING, "Id or host name of the agent that has the data")
            .ok("AppDataList"),
        route("GET /v1/apps", View, apps::list, "Show how each app is doing")
            .scoped(Filtered)
            .query("app stale")
            .ok("AppSummaries"),
        route("GET /v1/apps/{app}/image", Deploy, images::inspect, "Ask an agent about the image of an app")
            .scoped(Path)
            .parameter("resolve", FLAG, "Also ask the registry what the tag names now")
            .ok("ImageDetails"),
        route("GET /v1/apps/{app}/logs", View, app_logs::stream, "Read the output of an app or a group")
            .scoped(Path)
            .query(LOG_QUERY)
            .ok(TEXT)
            .served_by(AnyMaster),
        route("GET /v1/apps/{app}/requests", Deploy, app_logs::requests::stream, "Read the log of requests")
            .scoped(Path)
            .query("follow tail since until grep")
            .ok(TEXT)
            .served_by(AnyMaster),
        route("PUT /v1/apps/{app}/autoscaling", Deploy, super::autoscaling::put, "Scale an app by its load")
            .scoped(Handler)
            .body("AutoscalePolicy")
            .ok("AutoscaledApps"),
        route(
            "DELETE /v1/apps/{app}/autoscaling",
            Deploy,
            super::autoscaling::delete,
            "Stop autoscaling an app",
        )
        .scoped(Handler)
        .ok("AutoscaledApps"),
        route("POST /v1/apps/{app}/rollback", Deploy, projects::roll_back_app, "Restore a version of an app")
            .scoped(Handler)
            .query("force")
            .body("AppRollbackRequest")
            .ok("DeployResponse"),
        route("GET /v1/autoscaling", View, super::autoscaling::list, "List autoscaled apps")
            .scoped(Filtered)
            .query("app")
            .ok("AutoscaledApps"),
        route("GET /v1/backup", Admin, backup::download, "Download a backup").query("stale").ok(BYTES),
        route("GET /v1/backup-status", Admin, volume_backups::show_overview, "Show what is backed up")
            .query("stale")
            .ok("BackupOverview"),
        route(
            "POST /v1/backup-status/accept",
            Admin,
            volume_backups::accept,
            "Accept what backups have found",
        )
        .body("AcceptFindingsRequest")
        .ok("AcceptedFindings"),
        route(
            "GET /v1/backup-target",
            Admin,
            volume_backups::show_target,
            "Show where backups of volumes go",
        )
        .query("stale")
        .ok("BackupTarget"),
        route("PUT /v1/backup-target", Admin, volume_backups::set_target, "Check a store, and back up to it")
            .body("BackupTargetRequest")
            .ok("BackupTarget"),
        route("DELETE /v1/backup-target", Admin, volume_backups::unset_target, "Turn backups of volumes off")
            .ok("BackupTarget"),
        route("GET /v1/backup-target/apps", Admin, volume_backups::list_apps, "List the apps in the store")
            .ok("BackedUpApps"),
        route("GET /v1/ca", View, authority::show, "Show the certificate authority")
            .scoped(Open)
            .query("stale")
            .ok("Authority"),
        route(
            "GET /v1/ca/hosts",
            View,
            authority::show_for_hosts,
            "Show the certificate authority of host names",
        )
        .scoped(Open)
        .query("stale")
        .ok("Authority"),
        route("GET /v1/certificates", View, certificates::list, "List host names with their certificates")
            .scoped(Filtered)
            .query("app stale")
            .ok("CertificateList"),
        route("POST /v1/certificates", Admin, certificates::add, "Add or replace a certificate")
            .body("CertificateRequest")
            .ok("CertificateResult")
            .or(201, "Created", "CertificateResult"),
        route("DELETE /v1/certificates/{name}", Admin, certificates::delete, "Delete an added certificate")
            .ok("CertificateResult"),
        route("POST /v1/certificates/{name}/renew", Admin, certificates::renew, "Order a certificate now")
            .responds(202, "HostCertificate"),
        route("GET /v1/definitions", View, definitions::show, "Show a definition without its defaults")
            .scoped(Filtered)
            .query("app stale")
            .ok("DefinitionList"),
        route("POST /v1/definitions", Deploy, definitions::deploy, "Deploy apps, pods and groups together")
            .scoped(Handler)
            .query("force")
            .body("DeployRequest")
            .ok("DeployResponse"),
        route("GET /v1/frameworks", View, frameworks::list, "List frameworks")
            .scoped(Filtered)
            .ok("FrameworkList"),
        route("GET /v1/frameworks/{framework}", View, frameworks::show, "Show a framework and its tasks")
            .scoped(Filtered)
            .ok("FrameworkDetails"),
        route(
            "DELETE /v1/frameworks/{framework}",
            Deploy,
            frameworks::tear_down,
            "Stop a framework and all its tasks",
        )
        .scoped(Filtered)
        .ok("Framework"),
        route(
            "GET /v1/frameworks/{framework}/explain",
            View,
            frameworks::explain,
            "Explain why a framework gets no offers",
        )
        .scoped(Filtered)
        .ok("FrameworkExplanation"),
        route("GET /v1/brake", View, brake::show, "Show the brake")
            .scoped(Filtered)
            .query("stale")
            .ok("CurrentBrake"),
        route("POST /v1/brake/release", Admin, brake::release, "Release the brake").ok("BrakeRelease"),
        route("GET /v1/deployments", View, deployments::list, "List deployments")
            .scoped(Filtered)
            .query("ended stale")
            .ok("DeploymentList"),
        route("GET /v1/deployments/{deployment}", View, deployments::show, "Show a deployment")
            .scoped(Filtered)
            .query("stale")
            .ok("Upgrade"),
        route("POST /v1/deployments/{deployment}/pause", Deploy, deployments::pause, "Pause an upgrade")
            .scoped(Handler)
            .ok("Upgrade"),
        route(
            "POST /v1/deployments/{deployment}/promote",
            Deploy,
            deployments::promote,
            "Promote an upgrade that is in its canary or bake phase",
        )
        .scoped(Handler)
        .ok("Upgrade"),
        route(
            "POST /v1/deployments/{deployment}/resume",
            Deploy,
            deployments::resume,
            "Resume a paused upgrade",
        )
        .scoped(Handler)
        .ok("Upgrade"),
        route("GET /v1/endpoints", View, endpoints::list, "List service ports with their instances")
            .scoped(Filtered)
            .query("app stale")
            .ok("Endpoints"),
        route("GET /v1/hosts", View, super::hosts::list, "List host names with their URLs")
            .scoped(Filtered)
            .query("app")
            .ok("Hosts"),
        route("GET /v1/events", View, events::list_or_stream, "List events")
            .scoped(Handler)
            .query("app kind since limit stale")
            .ok("EventList")
            .served_by(LeaderUnlessStream),
        route("GET /v1/flags", View, flags::list, "List feature flags").query("stale user").ok("FlagList"),
        route("GET /v1/flags/{flag}", View, flags::show, "Show a flag with its history")
            .query("stale")
            .ok("Flag"),
        route("PUT /v1/flags/{flag}", Deploy, flags::put, "Create or change a flag")
            .body("FlagUpdate")
            .ok("Flag"),
        route("DELETE /v1/flags/{flag}", Deploy, flags::delete, "Delete a flag").ok("Flag"),
        route("GET /v1/images", View, images::list, "List digests of images, and pulls")
            .scoped(Filtered)
            .query("app stale")
            .ok("ImageList"),
        route("POST /v1/images", Deploy, stored_images::push, "Store an image, or list its missing layers")
            .scoped(Handler)
            .body("PushRequest")
            .ok("PushResponse")
            .or(202, "Layers are missing, or are being copied to other masters", "PushResponse"),
        route("GET /v1/images/configs", Deploy, stored_images::configs, "Find stored images by their layers")
            .scoped(Handler)
            .parameter("path", STRING, "Only the images that were pushed to this path")
            .parameter("layers", STRING, "Digests of all layers, the lowest first, separated by commas")
            .ok("ImageConfigList"),
        route("PUT /v1/images/layers/{digest}", Deploy, stored_images::upload, "Upload a layer with gzip")
            .scoped(Handler)
            .body(BYTES)
            .responds(204, "")
            .uploads(),
        route(
            "GET /v1/images/only-copies",
            Admin,
            member_changes::only_copies,
            "List images that only some masters have",
        )
        .parameter("masters", STRING, "Ids of these masters, separated by commas")
        .ok("OnlyCopies"),
        route("GET /v1/images/stored", View, stored_images::list, "List the images that the masters store")
            .scoped(Filtered)
            .query("stale")
            .ok("StoredImageList"),
        route("GET /v1/index", View, super::index, "Show the index of the latest change")
            .scoped(Open)
            .query("stale")
            .ok("StateIndex")
            .open_to_masters(),
        route("GET /v1/instances", View, instances::list, "List all instances in compact form")
            .scoped(Filtered)
            .query("stale")
            .ok("InstanceTable"),
        route("POST /v1/join", Public, join::join, "Add a machine, with a join token")
            .body("JoinRequest")
            .ok("JoinResponse"),
        route("GET /v1/join-tokens", Admin, join::list_tokens, "List join tokens")
            .query("stale")
            .ok("JoinTokenList"),
        route("POST /v1/join-tokens", Admin, join::create_token, "Create a join token")
            .body("JoinTokenRequest")
            .responds(201, "JoinToken"),
        route("DELETE /v1/join-tokens/{name}", Admin, join::revoke_token, "Revoke a join token")
            .ok("JoinToken"),
        route("GET /v1/members", View, super::members, "List masters")
            .scoped(Open)
            .ok("MemberList")
            .served_by(LeaderIfReachable),
        route("POST /v1/members/add", Admin, member_changes::add, "Add masters")
            .body("MemberIds")
            .ok("Message"),
        route("POST /v1/members/remove", Admin, member_changes::remove, "Remove masters")
            .body("MemberIds")
            .ok("Message"),
        route("POST /v1/members/replace", Admin, super::replace_member, "Replace a lost master")
            .body("ReplaceRequest")
            .ok("Message"),
        route("GET /v1/offers", View, super::offers, "List free resources").query("stale").ok("Offers"),
        route("POST /v1/progress", View, crate::progress::wait, "Wait for changes of apps to take effect")
            .scoped(Filtered)
            .body("ProgressRequest")
            .ok("Progress")
            .read_only(),
        route("POST /v1/progress/changes", View, super::awaited::list, "List the changes to wait for")
            .scoped(Filtered)
            .body("AwaitedSubject")
            .ok("AwaitedChanges")
            .read_only(),
        route("GET /v1/projects/{group}", View, projects::show, "Show a project with its releases")
            .scoped(Path)
            .query("stale")
            .parameter("release", NUMBER, "Also list what this release has changed")
            .ok("Project"),
        route("DELETE /v1/projects/{group}", Deploy, projects::delete, "Delete a project")
            .scoped(Handler)
            .query("force")
            .ok("DeployResponse"),
        route("POST /v1/projects/{group}/rollback", Deploy, projects::roll_back, "Restore a release")
            .scoped(Handler)
            .query("force")
            .body("RollbackRequest")
            .ok("DeployResponse"),
        route("POST /v1/projects/{group}/start", Deploy, projects::start, "Start a stopped project")
            .scoped(Handler)
            .query("force")
            .ok("DeployResponse"),
        route("POST /v1/projects/{group}/stop", Deploy, projects::stop, "Stop a project")
            .scoped(Handler)
            .query("force")
            .ok("DeployResponse"),
        route("GET /v1/prometheus/targets", View, prometheus::targets, "List what Prometheus can scrape")
            .scoped(Filtered)
            .parameter("kind", STRING, "Only targets of this kind: master, agent or app")
            .parameter(
                "via",
                STRING,
                "With master, agents are scraped through a master, with its credentials",
            )
            .query("stale")
            .ok("PrometheusTargets"),
        route("GET /v1/quotas", View, quotas::list, "List quotas with what their roles use")
            .scoped(Filtered)
            .query("stale")
            .ok("QuotaList"),
        route("PUT /v1/quotas/{role}", Admin, quotas::put, "Create or replace the quota of a role")
            .body("QuotaRequest")
            .ok("Quota"),
        route("DELETE /v1/quotas/{role}", Admin, quotas::delete, "Delete the quota of a role").ok("Quota"),
        route("GET /v1/rebalance", View, rebalance::plan, "Plan moves")
            .query("maxMoves maxMovesPerApp stale")
            .ok("MovePlan"),
        route("POST /v1/rebalance", Admin, rebalance::apply, "Start moves")
            .query("maxMoves maxMovesPerApp")
            .ok("MovePlan"),
        route("DELETE /v1/rebalance", Admin, rebalance::cancel, "Cancel moves").ok("Cancelled"),
        route("GET /v1/receivers", Admin, super::receivers::list, "List the receivers of notifications")
            .query("stale")
            .ok("ReceiverList"),
        route(
            "PUT /v1/receivers/{receiver}",
            Admin,
            super::receivers::put,
            "Add a receiver, or replace its URL",
        )
        .body("ReceiverRequest")
        .ok("Receiver"),
        route("DELETE /v1/receivers/{receiver}", Admin, super::receivers::delete, "Remove a receiver")
            .ok("Receiver"),
        route("POST /v1/receivers/{receiver}/test", Admin, super::receivers::test, "Send a test message")
            .ok("Receiver"),
        route("GET /v1/registries", Admin, settings::list_logins, "List the logins to registries")
            .query("stale")
            .ok("RegistryList"),
        route("PUT /v1/registries/{registry}", Admin, settings::log_in, "Store the login to a registry")
            .body("RegistryRequest")
            .ok("Registry"),
        route("DELETE /v1/registries/{registry}", Admin, settings::log_out, "Delete the login to a registry")
            .ok("Registry"),
        route(
            "GET /v1/resilience",
            View,
            resilience::show,
            "List agents whose loss would leave instances pending",
        )
        .query("stale")
        .ok("Resilience"),
        route("POST /v1/restart", Deploy, apps::restart, "Replace all instances of several apps together")
            .scoped(Handler)
            .query("force")
            .body("RestartRequest")
            .ok("Started"),
        route("POST /v1/recovery-key", Admin, secrets::create_recovery_key, "Create a recovery key")
            .parameter("replace", FLAG, "Replace the cluster's recovery key")
            .parameter("discardSecrets", FLAG, "Also replace a data key that the leader cannot open")
            .responds(201, "NewRecoveryKey")
            .or(200, "The cluster has one already", "NewRecoveryKey"),
        route("GET /v1/secrets", View, secrets::list, "List secrets without their values")
            .query("stale")
            .ok("SecretList")
            .scoped(Handler),
        route("POST /v1/secrets", Deploy, secrets::put_several, "Create or change several secrets together")
            .body("NewSecrets")
            .ok("SecretResults")
            .scoped(Handler),
        route("PUT /v1/secrets/{secret}", Deploy, secrets::put, "Create or change a secret")
            .body(BYTES)
            .ok("SecretResult")
            .or(201, "Created", "SecretResult")
            .scoped(Handler),
        route("DELETE /v1/secrets/{secret}", Deploy, secrets::delete, "Delete a secret")
            .parameter("force", FLAG, "Delete it although apps or jobs use it")
            .ok("SecretResult")
            .scoped(Handler),
        route("GET /v1/settings", Admin, settings::list, "List the settings of the cluster")
            .query("stale")
            .ok("SettingList"),
        route("PUT /v1/settings/{setting}", Admin, settings::put, "Change a setting of the cluster")
            .body("SettingRequest")
            .ok("Setting")
            .changing_settings(),
        route("DELETE /v1/settings/{setting}", Admin, settings::delete, "Return a setting to its default")
            .ok("Setting")
            .changing_settings(),
        route("GET /v1/status", View, status::show, "Show what needs attention")
            .scoped(Filtered)
            .query("app stale")
            .ok("Status"),
        route("POST /v1/tasks/{task}/exec", Deploy, exec::run, "Run a command in a task")
            .parameter("image", STRING, "Run it in a container of this image, beside the task")
            .scoped(Handler)
            .responds(101, "")
            .served_by(AnyMaster),
        route("POST /v1/tasks/{task}/ports/{port}", Deploy, exec::connect, "Connect to a port of a task")
            .scoped(Handler)
            .responds(101, "")
            .served_by(AnyMaster),
        route("GET /v1/tasks/{task}/files", Deploy, files::read, "Read a sandbox")
            .scoped(Handler)
            .parameter("path", STRING, "File or directory in the sandbox")
            .ok(BYTES)
            .served_by(AnyMaster),
        route("GET /v1/tasks/{task}/logs", View, logs::stream, "Read the output of a task")
            .scoped(Handler)
            .query(LOG_QUERY)
            .parameter("masked", FLAG, "Hide the secrets of the task, as for a viewer")
            .ok(TEXT)
            .served_by(AnyMaster),
        route("GET /v1/tokens", Admin, tokens::list, "List tokens").query("stale").ok("TokenList"),
        route("POST /v1/tokens", Admin, tokens::create, "Create a token")
            .body("TokenRequest")
            .responds(201, "Token"),
        route(
            "DELETE /v1/tokens",
            Admin,
            tokens::revoke_person,
            "Revoke the sessions and tokens of a person",
        )
        .parameter("createdBy", STRING, "The person, as the list of tokens names them")
        .ok("TokenList"),
        route("DELETE /v1/tokens/{name}", Admin, tokens::revoke, "Revoke a token").ok("Token"),
        route("GET /v1/usage", View, usage::show, "Show CPU usage, memory usage and HTTP traffic")
            .scoped(Filtered)
            .query("app stale")
            .ok("Usage"),
        route("GET /v1/usage/history", View, super::history::show, "Show past usage and traffic")
            .scoped(Filtered)
            .query("app")
            .parameter("group", STRING, "The sum of the apps of this project or group")
            .parameter("range", STRING, "hour (the default), day or week")
            .ok("UsageHistory"),
        route("GET /v1/usage/machines", View, super::machines::list, "Show the memory and disks of machines")
            .scoped(Filtered)
            .ok("MachineList"),
        route(
            "GET /v1/versions",
            View,
            definitions::versions,
            "List the versions of an app, and which did not work",
        )
        .scoped(Filtered)
        .query("app stale")
        .ok("VersionOutcomes"),
        route("GET /v1/volume-backups", Admin, volume_backups::list, "List the complete backups of an app")
            .parameter("app", STRING, "The app or project, which need not exist")
            .ok("BackupList"),
        route("POST /v1/volume-backups", Admin, volume_backups::start, "Back up volumes now")
            .body("BackupRequest")
            .ok("VolumeList"),
        route("POST /v1/volume-recoveries", Admin, recoveries::start, "Replace a volume with its backup")
            .parameter("dryRun", FLAG, "Only choose the backup and the agent")
            .body("RecoveryRequest")
            .ok("Recovery"),
        route("DELETE /v1/volume-recoveries", Admin, recoveries::cancel, "Cancel a recovery")
            .parameter("name", STRING, "The app or project")
            .ok("Recovery"),
        route("GET /v1/volume-recoveries/{volume}", Admin, recoveries::show, "Show a recovery")
            .query("stale")
            .ok("Recovery"),
        route(
            "DELETE /v1/lost-volumes",
            Admin,
            recoveries::accept_loss,
            "Let an app go on without its lost volumes",
        )
        .parameter("name", STRING, "The app or project, or one of its lost volumes")
        .ok("AcceptedLoss"),
        route(
            "POST /v1/volume-restores",
            Admin,
            volume_backups::start_restore,
            "Create a volume from a backup",
        )
        .body("BackupRestoreRequest")
        .ok("BackupRestore"),
        route("GET /v1/volume-restores/{volume}", Admin, volume_backups::show_restore, "Show such a restore")
            .parameter("agent", STRING, "Id or host name of the agent that runs it")
            .ok("BackupRestore"),
        route("GET /v1/volumes", View, volumes::list, "List persistent volumes")
            .scoped(Filtered)
            .query("app stale")
            .ok("VolumeList"),
        route("POST /v1/volumes", Admin, volumes::import, "Create an unclaimed volume from a tar archive")
            .parameter("app", STRING, "The app that is to get the volume")
            .parameter("agent", STRING, "Id or host name of the agent that stores it")
            .parameter("directory", STRING, "The one directory whose content the archive has")
            .parameter("replace", STRING, "The volume that it is to replace")
            .parameter("add", FLAG, "It is to wait for a scale-up")
            .parameter("dryRun", FLAG, "Only check that the app could get the volume")
            .body(TAR)
            .ok("VolumeList")
            .served_by(AnyMaster)
            .uploads(),
        route(
            "POST /v1/volumes/purge",
            Deploy,
            volumes::purge,
            "Delete volumes; for a deployer, let them expire",
        )
        .scoped(Handler)
        .body("PurgeRequest")
        .ok("VolumeList"),
        route("GET /v1/volumes/{volume}/archive", Admin, volumes::export, "Export a volume as a tar archive")
            .ok(TAR)
            .served_by(AnyMaster),
        route("GET /v1/volumes/{volume}/move", Admin, volume_moves::show, "Show the latest move of a volume")
            .query("stale")
            .ok("VolumeMove"),
        route("POST /v1/volumes/{volume}/move", Admin, volume_moves::start, "Move a volume to another agent")
            .parameter("dryRun", FLAG, "Only check the target, and measure the volume")
            .body("VolumeMoveRequest")
            .ok("VolumeMove"),
        route("DELETE /v1/volumes/{volume}/move", Admin, volume_moves::cancel, "Cancel the move of a volume")
            .ok("VolumeMove"),
        route("POST /v1/volumes/{volume}/restore", Admin, volumes::restore, "Give a volume to an app")
            .body("RestoreRequest")
            .ok("StoredVolume"),
        route("POST /v1/what-if", View, what_if::simulate, "Simulate changes")
            .query("force stale")
            .body("WhatIf")
            .ok("Outcome")
            .read_only(),
        route("GET /v1/whoami", View, tokens::whoami, "Show the name, role and scope of the caller")
            .scoped(Open)
            .ok("Identity")
            .served_by(AnyMaster),
    ]
}
