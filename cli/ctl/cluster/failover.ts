/**
 * `ctl failover`: promotes a standby without the old primary's cooperation. The cluster refuses if acknowledged
 * commits could be lost, unless the operator accepts that.
 *
 * If too few members of a sync rule can be sealed, a commit may exist only on the others, and `--allow-data-loss` is
 * required.
 *
 * @module
 */
import type { ExplainJson } from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { flagOption } from "../../framework/options.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import type { DraftBody } from "../request.ts";
import { changePrimary, NEW_PRIMARY_ARGUMENT, newPrimaryTimeoutOption } from "./change_primary.ts";

const POWER_OFF_WARNING = "If the old primary is unreachable, its host must be powered off. " +
  "Otherwise it may keep accepting writes, and those will be lost";
/** The codes in `/v1/explain` of members that cannot be sealed. */
const UNSEALABLE: ReadonlySet<string> = new Set([
  "node_unreachable",
  "no_report",
  "no_data",
  "not_registered",
  "no_final_wal_position",
]);

/** The warnings that the operator confirms before a failover. */
function failoverWarnings(explanation: ExplainJson, { allowDataLoss }: { readonly allowDataLoss: boolean }): string[] {
  const unsealable = explanation.nodes.filter(({ code }) => UNSEALABLE.has(code));
  const lines = [
    "All sessions on the primary will be terminated, and another node will be promoted.",
    ...unsealable.map(({ text }) => text),
  ];
  if (allowDataLoss) {
    lines.push(
      "Acknowledged commits may be lost permanently. The failover overrides each synchronous replication",
      "setting below for which too few nodes are reachable. Nodes that replicated under an overridden",
      "setting must be rewound or cloned before they can rejoin:",
      ...explanation.sync_rules.map((rule) => `  ${rule}`),
    );
  }
  return lines;
}

export const FAILOVER_COMMAND: CliCommand = ctlCommand({
  path: "ctl failover",
  aliases: ["ctl cluster failover"],
  summary: "Force a failover; show, pause or resume automatic failover",
  about: [
    "Use this command if the primary has a failure that pgraft does not detect, or if the cluster does not " +
    "become writable automatically. Try pgraft ctl switchover first. If acknowledged commits could be lost, " +
    "the failover is rejected, and the error lists the nodes involved. --allow-data-loss overrides this check, " +
    "and the possible loss is recorded in the history. The failover is still rejected if the WAL archive is " +
    "ahead of the reachable nodes, unless you add --skip-archive.",
  ],
  examples: {
    "pgraft ctl failover": "Promote the best standby",
    "pgraft ctl failover 2 --yes": "Promote node 2 without confirmation",
    "pgraft ctl failover 3 --allow-data-loss": "Promote node 3 even if it is missing acknowledged commits",
  },
  options: {
    allowDataLoss: flagOption("Fail over even if acknowledged commits may be lost"),
    ignoreLag: flagOption("With --allow-data-loss and asynchronous replication: ignore maximum_lag_on_failover"),
    skipArchive: flagOption("With --allow-data-loss: discard commits that exist only in the WAL archive"),
    ...CONFIRM_OPTIONS,
    timeout: newPrimaryTimeoutOption("failover"),
  },
  args: { target: NEW_PRIMARY_ARGUMENT },
  run: async ({ options, args }, session) => {
    const { allowDataLoss, ignoreLag, skipArchive, dryRun, yes } = options;
    if (ignoreLag && !allowDataLoss) throw usageFailure("--ignore-lag requires --allow-data-loss");
    if (skipArchive && !allowDataLoss) throw usageFailure("--skip-archive requires --allow-data-loss");

    // This read also finds a responsive node. The failover spends its whole timeout on the node that it tries first.
    const explanation = await session.client.call("GET /v1/explain");

    const body: DraftBody<"POST /v1/failover"> = {};
    if (args.target !== null) body.target = args.target;
    if (allowDataLoss) body.allow_data_loss = true;
    if (ignoreLag) body.ignore_lag = true;
    if (skipArchive) body.skip_archive_check = true;

    const lines = failoverWarnings(explanation, options);
    const promptsForDataLoss = allowDataLoss && !yes;
    if (dryRun || promptsForDataLoss) {
      // The WAL archive may hold commits that the reachable nodes lack, which the operator should know before deciding.
      const { archive } = await session.client.call("POST /v1/dry-run", { body: { kind: "failover", ...body } });
      if (archive) lines.push(`${archive}.`);
    }
    // A note, so that it is also printed with --yes.
    if (allowDataLoss) await session.note(POWER_OFF_WARNING);
    if (!await session.mayProceed(options, lines)) return;
    return await changePrimary(session, "POST /v1/failover", body);
  },
});
