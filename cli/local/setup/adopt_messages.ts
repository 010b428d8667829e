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

/** The barrier is the synchronous commit that a new primary makes before it admits clients. */
const DURABILITY_NOTE =
  "pgraft's promise that no acknowledged commit is lost begins at the first barrier, unless synchronous_mode is off.";

/** What the operator confirms, by the kind of source. */
export const ADOPTION_CONSEQUENCES = {
  patroni: [
    "Check that these are all members: Patroni lists none that is down.",
    "Patroni will be disabled, and PostgreSQL will restart once on all members at the same time.",
    DURABILITY_NOTE,
  ],
  local: ["PostgreSQL's service will be disabled, and PostgreSQL will restart once, under pgraft."],
  remote: ["Each member will copy the source, and stream from it through a slot. The source keeps running."],
};

/** What the operator must know afterwards, by the kind of source. */
const FINAL_NOTES = {
  patroni: `Patroni is disabled and must stay so.\n${DURABILITY_NOTE}`,
  local: "The former service is disabled and must stay so. Until another member joins, pgraft adopt --undo goes back.",
  remote: "The source must never start again: pgraft can't fence it.",
};

/** Describes the result and the next steps. `directory` holds the configuration of this node. */
export function formatAdoptionOutcome(outcome: AdoptionOutcome, directory: string, io: Io): string {
  if (outcome.kind === "streaming") {
    return "All copies stream from the source. pgraft adopt --status shows their lag, --cut-over opens the cluster, and --undo calls it off.";
  }
  const { plan, tokens, isService } = outcome;
  const configFile = join(directory, basename(DEFAULT_CONFIG_FILE));
  const configFlag = directory === DEFAULT_CONFIG_DIRECTORY ? "" : ` --config ${quoteShellWord(configFile)}`;
  const lines = [`pgraft runs the cluster: see pgraft ctl${configFlag} status. ${FINAL_NOTES[plan.source]}`];
  if (!isService) {
    const logFile = join(directory, "pgraft.log");
    lines.push(`Nothing starts it at boot: run pgraft serve${configFlag} from a service. Its log is ${logFile}.`);
  }

  const failureDomain = { zone: plan.given["node.zone"], site: plan.given["node.site"] };
  const needsRoot = io.isRoot || directory === DEFAULT_CONFIG_DIRECTORY;
  const sudo = needsRoot ? "sudo " : "";
  lines.push(...formatJoinLines({ host: plan.primary.host, configFile, tokens }, failureDomain, sudo));
  return lines.join("\n");
}
