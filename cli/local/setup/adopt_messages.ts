/**
 * What `pgraft adopt` tells the operator before and after an adoption.
 *
 * @module
 */
import { basename, join } from "node:path";
import { quoteShellWord } from "../../../base/mod.ts";
import type { AdoptionOutcome } from "../../../server/adopt/coordinator/mod.ts";
import { DEFAULT_CONFIG_FILE } from "../../../server/platform/config/sources.ts";
import type { Io } from "../../framework/io.ts";
import { DEFAULT_CONFIG_DIRECTORY } from "../node_flags.ts";
import { formatJoinLines } from "./join_commands.ts";

const DURABILITY_NOTE =
  "pgraft protects acknowledged commits from the moment that its primary first accepts writes, unless " +
  "synchronous_mode is off.";

/** What the operator confirms, by the kind of source. */
export const ADOPTION_CONSEQUENCES = {
  patroni: [
    "Verify that the list of nodes is complete: Patroni does not list members that are down.",
    "Patroni will be disabled, and PostgreSQL will restart once on all nodes at the same time.",
    DURABILITY_NOTE,
  ],
  local: ["The PostgreSQL service will be disabled, and PostgreSQL will restart once under pgraft."],
  remote: [
    "Each node will clone the source server and stream from it using a replication slot. " +
    "The source server keeps running.",
  ],
};

/** What the operator must know afterwards, by the kind of source. */
const FINAL_NOTES = {
  patroni: `Patroni is disabled and must remain disabled.\n${DURABILITY_NOTE}`,
  local: "The previous PostgreSQL service is disabled and must remain disabled. " +
    "You can roll back with pgraft adopt --undo until another node joins.",
  remote: "Never start the source server again: pgraft cannot fence it.",
};

/** Describes the result and the next steps. `directory` holds the configuration of this node. */
export function formatAdoptionOutcome(outcome: AdoptionOutcome, directory: string, io: Io): string {
  if (outcome.kind === "streaming") {
    return "All nodes are streaming from the source server. Run pgraft adopt with --status to show the replication " +
      "lag, --cut-over to switch to the new cluster, or --undo to roll back.";
  }
  const { plan, tokens, isService } = outcome;
  const configFile = join(directory, basename(DEFAULT_CONFIG_FILE));
  const configFlag = directory === DEFAULT_CONFIG_DIRECTORY ? "" : ` --config ${quoteShellWord(configFile)}`;
  const lines = [
    `pgraft now manages the cluster. Check it with pgraft ctl${configFlag} status.\n${FINAL_NOTES[plan.source]}`,
  ];
  if (!isService) {
    const logFile = join(directory, "pgraft.log");
    lines.push(
      `pgraft will not start at boot until you create a service that runs pgraft serve${configFlag}. ` +
        `The log file is ${logFile}.`,
    );
  }

  const failureDomain = { zone: plan.overrides["node.zone"], site: plan.overrides["node.site"] };
  const needsRoot = io.isRoot || directory === DEFAULT_CONFIG_DIRECTORY;
  const sudo = needsRoot ? "sudo " : "";
  lines.push(...formatJoinLines({ host: plan.primary.host, configFile, tokens }, failureDomain, sudo));
  return lines.join("\n");
}
