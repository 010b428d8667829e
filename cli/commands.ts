/**
 * The table of all commands. Parsing, help, shell completions and the reference are generated from it.
 *
 * To add a command, put it into the list of its group, such as `NODES_COMMANDS`. Only a new list is registered here.
 * Every invocation loads these modules, so a command imports expensive dependencies lazily, inside `run`.
 *
 * @module
 */
import { PREPARE_CONTAINER_COMMAND, PREPARE_ROUTER_COMMAND } from "./container/command.ts";
import { APPLY_COMMAND } from "./ctl/apply/command.ts";
import { BACKUP_COMMANDS } from "./ctl/backup/backups.ts";
import { BACKUP_KEY_COMMANDS } from "./ctl/backup/keys.ts";
import { BACKUP_SETUP_COMMANDS } from "./ctl/backup/setup.ts";
import { CHANGE_COMMAND } from "./ctl/cluster/change_outcome.ts";
import { FAILOVER_COMMAND } from "./ctl/cluster/failover.ts";
import { JOB_COMMANDS } from "./ctl/cluster/jobs.ts";
import { MAINTENANCE_COMMANDS } from "./ctl/cluster/maintenance.ts";
import { DEMOTE_VOTER_COMMAND, NODES_COMMANDS, PROMOTE_LEARNER_COMMAND } from "./ctl/cluster/nodes.ts";
import { LEADERSHIP_COMMANDS } from "./ctl/cluster/raft.ts";
import { REINIT_COMMAND } from "./ctl/cluster/reinit.ts";
import { RELOAD_COMMAND } from "./ctl/cluster/reload.ts";
import { REPLICATION_PASSWORD_COMMAND } from "./ctl/cluster/replication_password.ts";
import { RESTART_COMMAND } from "./ctl/cluster/restart.ts";
import { JOIN_TOKEN_COMMAND, SECRET_COMMANDS } from "./ctl/cluster/secret.ts";
import { DEMOTE_COMMAND, SWITCHOVER_COMMAND } from "./ctl/cluster/switchover.ts";
import { TOKEN_COMMANDS } from "./ctl/cluster/tokens.ts";
import { UPGRADE_COMMANDS } from "./ctl/cluster/upgrade.ts";
import { CTL_VERSION_COMMAND } from "./ctl/cluster/versions.ts";
import { CONFIG_COMMANDS } from "./ctl/config/config.ts";
import { FAILOVER_SETTING_COMMANDS } from "./ctl/config/failover_settings.ts";
import { HBA_COMMANDS } from "./ctl/config/hba.ts";
import { TAGS_COMMAND } from "./ctl/config/tags.ts";
import { TUNE_COMMAND } from "./ctl/config/tune.ts";
import { WEBHOOK_COMMANDS } from "./ctl/config/webhook.ts";
import { DATABASE_COMMANDS } from "./ctl/data/databases.ts";
import { DSN_COMMAND } from "./ctl/data/dsn.ts";
import { EXTENSION_COMMANDS } from "./ctl/data/extension.ts";
import { FUNCTIONS_COMMANDS } from "./ctl/data/functions.ts";
import { SQL_COMMANDS } from "./ctl/data/sql.ts";
import { USER_COMMANDS } from "./ctl/data/users.ts";
import { KV_COMMANDS } from "./ctl/kv/keys.ts";
import { LOG_COMMANDS } from "./ctl/kv/log.ts";
import { WATCH_KEYS_COMMAND } from "./ctl/kv/watch.ts";
import { BUG_REPORT_COMMAND } from "./ctl/observe/bug_report.ts";
import { DOCTOR_COMMAND } from "./ctl/observe/doctor.ts";
import { EVENTS_COMMAND } from "./ctl/observe/events.ts";
import { EXPLAIN_COMMAND } from "./ctl/observe/explain.ts";
import { HEALTH_COMMANDS } from "./ctl/observe/health.ts";
import { HISTORY_COMMAND } from "./ctl/observe/history.ts";
import { LOG_LEVEL_COMMAND, LOGS_COMMAND } from "./ctl/observe/logs.ts";
import { METRICS_COMMANDS } from "./ctl/observe/metrics.ts";
import { REPLICATION_COMMANDS } from "./ctl/observe/replication.ts";
import { ROUTER_COMMANDS } from "./ctl/observe/router.ts";
import { SESSION_COMMANDS } from "./ctl/observe/sessions.ts";
import { SLOTS_COMMAND } from "./ctl/observe/slots.ts";
import { STATUS_COMMAND } from "./ctl/observe/status.ts";
import { WATCH_COMMAND } from "./ctl/observe/watch.ts";
import { WEB_UI_COMMAND } from "./ctl/observe/web_ui.ts";
import { CTL_OPTIONS } from "./ctl/options.ts";
import { DEMO_COMMAND } from "./demo/command.ts";
import { type CliCommand, CommandNode } from "./framework/command.ts";
import { GENERAL_COMMANDS } from "./framework/general_commands.ts";
import { EJECT_COMMAND } from "./local/eject.ts";
import { LIFECYCLE_COMMANDS } from "./local/lifecycle.ts";
import { RECOVER_COMMAND } from "./local/recover.ts";
import { ARCHIVE_COMMANDS } from "./local/restore/archive.ts";
import { BACKUP_RESTORE_COMMAND } from "./local/restore/rescue.ts";
import { RESTORE_COMMAND } from "./local/restore/restore.ts";
import { ROUTER_COMMAND, ROUTER_INIT_COMMAND } from "./local/router.ts";
import { SERVE_COMMAND } from "./local/serve.ts";
import { ADOPT_COMMAND, ADOPT_STEP_COMMAND } from "./local/setup/adopt.ts";
import { IMPORT_COMMAND } from "./local/setup/import.ts";
import { INIT_COMMAND } from "./local/setup/init.ts";

const PROGRAM: CliCommand = {
  path: "",
  summary: "Keep PostgreSQL highly available: one binary, no other services",
  examples: {
    "pgraft demo": "Try a failover in a temporary local cluster",
    "pgraft serve --config /etc/pgraft/pgraft.conf": "Run a node",
    "pgraft ctl status": "Show the cluster status",
  },
  headings: {
    "Everyday commands": ["demo", "init", "adopt", "serve", "stop", "router", "ctl"],
    "Disaster recovery": ["restore", "archive", "recover", "eject"],
    "Other commands": ["import", "rejoin", "wipe", "completions", "help", "version"],
  },
};

/** The table of commands, in the order of the reference. */
const COMMANDS: readonly CliCommand[] = [
  INIT_COMMAND,
  IMPORT_COMMAND,
  ADOPT_COMMAND,
  SERVE_COMMAND,
  ROUTER_COMMAND,
  ROUTER_INIT_COMMAND,
  ...LIFECYCLE_COMMANDS,
  RECOVER_COMMAND,
  EJECT_COMMAND,
  RESTORE_COMMAND,
  ...ARCHIVE_COMMANDS,
  DEMO_COMMAND,
  {
    path: "ctl",
    summary: "Inspect and manage a running cluster from any node",
    about: [
      "Data is written to standard output, and messages to standard error. While there is no Raft leader, " +
      "requests are retried until --timeout. Retries use the same idempotency key, so a change is applied only " +
      "once.",
      "Commands that interrupt service or destroy data ask for confirmation and support --dry-run. Without a " +
      "terminal, they require --yes. --force is an alias for --yes, except in node remove.",
      "If a node has the name of a subcommand, such as status or cancel, refer to it by its ID.",
      [
        "Exit codes:",
        "  0    Success",
        "  1    The command failed or was rejected",
        "  2    Invalid command line; nothing was attempted",
        "  3    No Raft leader or no quorum; nothing was changed",
        "  4    The command timed out, or its outcome is unknown",
        "  130  Interrupted (Ctrl-C)",
      ].join("\n"),
    ],
    examples: {
      "pgraft ctl status": "Show the cluster status",
      "pgraft ctl --api 10.0.0.1:8008,10.0.0.2:8008 node list": "Use the first of two nodes that responds",
      "pgraft ctl switchover 2": "Make node 2 the primary",
      "pgraft ctl --token-file ~/.pgraft-token --api 10.0.0.1 kv put greeting hello": "Store a key from a remote host",
    },
    headings: {
      "Everyday commands": ["status", "health", "ui", "dsn", "sql", "logs"],
      "Cluster management": ["switchover", "failover", "restart", "node", "backup", "config", "upgrade"],
      "Monitoring": ["history", "replication", "metrics"],
      "Databases and access": ["database", "token"],
      "Key-value store and Raft": ["kv", "raft"],
      "Other commands": ["version", "help"],
    },
    options: CTL_OPTIONS,
  },
  ...["bootstrap", "show", "cluster", "replica", "set"].map(aliasGroup),
  STATUS_COMMAND,
  ...HEALTH_COMMANDS,
  DOCTOR_COMMAND,
  BUG_REPORT_COMMAND,
  WEB_UI_COMMAND,
  DSN_COMMAND,
  ...SQL_COMMANDS,
  ...FUNCTIONS_COMMANDS,
  LOGS_COMMAND,
  EVENTS_COMMAND,
  LOG_LEVEL_COMMAND,
  SWITCHOVER_COMMAND,
  DEMOTE_COMMAND,
  FAILOVER_COMMAND,
  EXPLAIN_COMMAND,
  RESTART_COMMAND,
  ...JOB_COMMANDS,
  ...NODES_COMMANDS,
  TAGS_COMMAND,
  RELOAD_COMMAND,
  REPLICATION_PASSWORD_COMMAND,
  REINIT_COMMAND,
  ...MAINTENANCE_COMMANDS,
  ...ROUTER_COMMANDS,
  ...BACKUP_COMMANDS,
  BACKUP_RESTORE_COMMAND,
  ...BACKUP_KEY_COMMANDS,
  ...BACKUP_SETUP_COMMANDS,
  ...CONFIG_COMMANDS,
  ...HBA_COMMANDS,
  TUNE_COMMAND,
  APPLY_COMMAND,
  ...WEBHOOK_COMMANDS,
  ...UPGRADE_COMMANDS,
  HISTORY_COMMAND,
  ...REPLICATION_COMMANDS,
  SLOTS_COMMAND,
  ...FAILOVER_SETTING_COMMANDS,
  ...METRICS_COMMANDS,
  ...DATABASE_COMMANDS,
  ...USER_COMMANDS,
  ...EXTENSION_COMMANDS,
  ...SESSION_COMMANDS,
  ...TOKEN_COMMANDS,
  JOIN_TOKEN_COMMAND,
  ...SECRET_COMMANDS,
  ...KV_COMMANDS,
  WATCH_KEYS_COMMAND,
  WATCH_COMMAND,
  ...LEADERSHIP_COMMANDS,
  PROMOTE_LEARNER_COMMAND,
  DEMOTE_VOTER_COMMAND,
  ...LOG_COMMANDS,
  CHANGE_COMMAND,
  CTL_VERSION_COMMAND,
  PREPARE_CONTAINER_COMMAND,
  PREPARE_ROUTER_COMMAND,
  ADOPT_STEP_COMMAND,
  ...GENERAL_COMMANDS,
];

/** Defines a hidden group that exists only as the parent of aliases, such as `ctl show` for `ctl show status`. */
function aliasGroup(name: string): CliCommand {
  return {
    path: `ctl ${name}`,
    summary: "Run ramctrl-compatible commands; see pgraft ctl help ramctrl",
    hidden: true,
    examples: { "pgraft ctl help ramctrl": "List the ramctrl commands" },
  };
}

/** Returns the tree that parsing, help, completions and the reference share. */
export function buildCommandTree(): CommandNode {
  return new CommandNode(PROGRAM).add(COMMANDS);
}
