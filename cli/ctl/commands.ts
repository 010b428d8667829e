import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { PREVIEW_COMMANDS } from "../restore.ts";
import { BACKUP_COMMANDS } from "./backup.ts";
import { CHANGE_COMMAND } from "./change.ts";
import {
  DEMOTE_COMMAND,
  FAILOVER_COMMAND,
  SWITCHOVER_COMMAND,
} from "./change_primary.ts";
import { CONFIG_COMMANDS } from "./config.ts";
import { FAILOVER_SETTING_COMMANDS, HBA_COMMANDS } from "./config_changes.ts";
import { DOCTOR_COMMANDS, LOGS_COMMAND, PROCESS_COMMANDS } from "./doctor.ts";
import { EVENTS_COMMAND, WATCH_COMMAND } from "./events.ts";
import { EXPLAIN_COMMAND, HISTORY_COMMAND } from "./explain.ts";
import { SIGNAL_COMMANDS, SLOTS_COMMAND } from "./inspect.ts";
import { KV_COMMANDS, WATCH_KEYS_COMMAND } from "./kv.ts";
import { LOG_COMMANDS } from "./log.ts";
import { LOOKUP_COMMANDS } from "./lookups.ts";
import { MAINTENANCE_COMMANDS, MEMBER_TASK_COMMANDS } from "./member_tasks.ts";
import {
  JOIN_TOKEN_COMMAND,
  LEADERSHIP_COMMANDS,
  MEMBER_LIST_COMMANDS,
  NODES_COMMANDS,
  SECRET_COMMANDS,
} from "./nodes.ts";
import {
  CTL_VERSION_COMMAND,
  DRILL_COMMAND,
  RESTART_COMMAND,
  UPGRADE_CHECK_COMMAND,
} from "./restart.ts";
import { ROUTER_COMMANDS } from "./router.ts";
import { SCHEDULE_COMMANDS } from "./schedule.ts";
import { CTL_OPTIONS } from "./session.ts";
import { EXTENSION_COMMANDS, SQL_COMMANDS } from "./sql.ts";
import { STATUS_COMMAND } from "./status.ts";
import { TOKEN_COMMANDS } from "./tokens.ts";
import { TOP_COMMAND } from "./top.ts";
import { USER_COMMANDS } from "./users.ts";

/** The commands of `pgraft ctl`. Each group precedes its subcommands. */
export const CTL_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl",
    summary:
      "See and change a running cluster, over the HTTP API of any of its nodes",
    about: [
      "Data goes to standard output, messages to standard error. While there is no leader, a call " +
      "is retried until --timeout. Retries use one idempotency key, so a change is applied once.",
      "A command that interrupts service or destroys data asks first, and knows --dry-run. " +
      "Without a terminal it needs --yes or --force; only nodes remove has a --force of its own.",
      "If you know patronictl: leave the cluster's name out. Its leader is the primary here.",
      [
        "Exit codes:",
        "  0    Success",
        "  1    The command failed or was refused",
        "  2    The command line is wrong, and nothing was tried",
        "  3    There is no leader or no quorum, and nothing happened",
        "  4    The command timed out, or its outcome is unknown",
        "  130  Ctrl-C",
      ].join("\n"),
    ],
    examples: [
      { line: "pgraft ctl status", does: "See the cluster" },
      {
        line: "pgraft ctl --api 10.0.0.1:8008,10.0.0.2:8008 nodes list",
        does: "Ask the first of two nodes that answers",
      },
      { line: "pgraft ctl switchover 2", does: "Make node 2 the primary" },
      {
        line:
          "pgraft ctl --token-file ~/.pgraft-token --api 10.0.0.1 kv put greeting hello",
        does: "Change something from another machine",
      },
    ],
    options: CTL_OPTIONS,
  }),
  STATUS_COMMAND,
  ...MEMBER_LIST_COMMANDS,
  SLOTS_COMMAND,
  ...LOOKUP_COMMANDS,
  ...NODES_COMMANDS,
  JOIN_TOKEN_COMMAND,
  ...SECRET_COMMANDS,
  EXPLAIN_COMMAND,
  HISTORY_COMMAND,
  EVENTS_COMMAND,
  LOGS_COMMAND,
  TOP_COMMAND,
  ...SIGNAL_COMMANDS,
  ...DOCTOR_COMMANDS,
  SWITCHOVER_COMMAND,
  DEMOTE_COMMAND,
  FAILOVER_COMMAND,
  DRILL_COMMAND,
  ...BACKUP_COMMANDS,
  ...PREVIEW_COMMANDS,
  CHANGE_COMMAND,
  ...FAILOVER_SETTING_COMMANDS,
  ...CONFIG_COMMANDS,
  ...HBA_COMMANDS,
  ...USER_COMMANDS,
  ...SQL_COMMANDS,
  ...TOKEN_COMMANDS,
  RESTART_COMMAND,
  ...SCHEDULE_COMMANDS,
  ...MEMBER_TASK_COMMANDS,
  ...MAINTENANCE_COMMANDS,
  UPGRADE_CHECK_COMMAND,
  CTL_VERSION_COMMAND,
  ...ROUTER_COMMANDS,
  ...KV_COMMANDS,
  WATCH_KEYS_COMMAND,
  WATCH_COMMAND,
  ...LOG_COMMANDS,
  ...LEADERSHIP_COMMANDS,
  ...PROCESS_COMMANDS,
  ...EXTENSION_COMMANDS,
  aliasGroup("show", "nodes", "nodes list"),
  aliasGroup("cluster", "status", "status"),
  aliasGroup("replica", "rebuild 3", "reinit 3"),
  aliasGroup("set", "replication-mode quorum", "mode quorum"),
];

function aliasGroup(name: string, example: string, ours: string): CommandGroup {
  return defineGroup({
    path: `ctl ${name}`,
    summary: "ramctrl's names of commands",
    hidden: true,
    examples: [{
      line: `pgraft ctl ${name} ${example}`,
      does: `The same as pgraft ctl ${ours}`,
    }],
    options: {},
  });
}
