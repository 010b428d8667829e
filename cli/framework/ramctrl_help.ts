/**
 * The help topic `ramctrl`, which lists that tool's commands with their equivalents.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { termLines } from "./help.ts";
import { formatLines } from "./text.ts";

/** The commands of ramctrl. All of them work after `pgraft ctl`. */
const RAMCTRL_COMMANDS = [
  "status",
  "health",
  "leader",
  "watch",
  "logs",
  "metrics",
  "version",
  "start",
  "stop",
  "restart",
  "promote",
  "demote",
  "switchover",
  "failover",
  "failover status",
  "failover history",
  "add-node",
  "remove-node",
  "list-nodes",
  "enable-maintenance",
  "disable-maintenance",
  "replication-status",
  "show cluster",
  "show status",
  "show nodes",
  "show replication",
  "show config",
  "show logs",
  "node add",
  "node remove",
  "node list",
  "node status",
  "node maintenance-on",
  "node maintenance-off",
  "nodes list",
  "replication status",
  "replication set-mode",
  "replication set-lag",
  "replication slots",
  "replica add",
  "replica remove",
  "replica list",
  "replica status",
  "replica rebuild",
  "backup create",
  "backup restore",
  "backup list",
  "backup delete",
  "bootstrap init",
  "bootstrap run",
  "bootstrap validate",
  "cluster create",
  "cluster status",
  "cluster failover",
  "set replication-mode",
  "set lag-threshold",
];

/** Formats the topic. The equivalents come from the command tree, so this throws if a listed command is missing. */
export function ramctrlHelp(ctl: CommandNode): string {
  const lines = RAMCTRL_COMMANDS.flatMap((words) => {
    const { definition } = present(ctl.find(...words.split(" ")), words);
    return termLines(words, `pgraft ${definition.instead ?? definition.path}`);
  });
  return formatLines(
    "pgraft ctl accepts the following ramctrl commands.",
    "Each is listed with its pgraft equivalent:",
    "",
    ...lines,
  );
}
