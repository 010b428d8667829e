/**
 * `pgraft recover`: re-forms the cluster around one node or site after the quorum is permanently lost.
 *
 * A lost node that returns could become a second primary, and pgraft cannot rule that out. So instead of a yes-or-no
 * prompt, the operator must name every lost node.
 *
 * @module
 */
import { describeLogEvent, logDestructionTo, messageOf, Scope } from "../../base/mod.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { CA_NOT_REPLACED } from "../ctl/secret_notes.ts";
import { type CliCommand, defineCommand, type Outcome } from "../framework/command.ts";
import { EXIT } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { flagOption, listOption, valueOption } from "../framework/options.ts";
import { formatLines } from "../framework/text.ts";
import { textType } from "../framework/value_types.ts";
import { loadLocalConfig } from "./load_config.ts";
import { NODE_ARGUMENTS } from "./node_flags.ts";

const SPLIT_BRAIN_WARNING = "Warning: restarting the lost nodes with their old data can create a second primary " +
  "(split brain). To fence them, see docs/runbooks/lost-quorum.md";

interface RecoverFlags {
  readonly lost: readonly string[];
  readonly site: string | null;
  readonly skipArchive: boolean;
  readonly dryRun: boolean;
}

/** How a recovery has ended. `lost` lists the nodes that the operator should have named. */
type RecoveryResult =
  | { readonly kind: "dry_run" }
  | { readonly kind: "no_nodes_named" | "wrong_nodes_named"; readonly lost: readonly string[] }
  | { readonly kind: "recovered"; readonly wasRunning: boolean };

/** Returns the nodes that the operator declares lost, with `--lost` or at a prompt. */
async function readLostNodes(io: Io, flags: RecoverFlags, expected: readonly string[]): Promise<readonly string[]> {
  if (flags.lost.length > 0 || !io.inIsTerminal) return flags.lost;

  await io.err(`To confirm, type the names of the permanently lost nodes (${expected.join(", ")}): `);
  const answer = await io.readLine() ?? "";
  return answer.split(/[\s,]+/).filter((name) => name !== "");
}

function describeRecovery(site: string | null, { wasRunning }: { readonly wasRunning: boolean }): string {
  const subject = wasRunning ? "This node" : "Start this node, and it";
  const outcome = site === null
    ? "will become the primary"
    : `will promote site ${site}; no action is required on the other nodes of that site`;
  const restart = wasRunning ? "pgraft is restarting, so pgraft ctl status may fail for a few seconds.\n" : "";
  return `Recovery completed. ${subject} ${outcome}.\n${restart}` +
    "To replace a lost node, run pgraft ctl token join on this " +
    "host, then pgraft init --join TOKEN --replace NAME on that node's host.\nIf the node was not set up with " +
    "pgraft init, run pgraft ctl token secret show on this host, then pgraft rejoin on that node's " +
    `host.\n${CA_NOT_REPLACED}.\n`;
}

/** Runs `work`, and prints what it deletes or moves aside. That usually goes to the node's log, which is not open. */
async function withDeletionsPrinted(io: Io, work: () => Promise<void>): Promise<void> {
  await using scope = new Scope();
  logDestructionTo((level, _code, message, fields) => {
    if (level === "info") scope.spawn(() => io.err(formatLines(describeLogEvent(message, fields))));
  });
  scope.defer(() => logDestructionTo(null));
  await work();
}

/** Shows the possible data loss, has the operator name the lost nodes, and then recovers. */
async function confirmAndRecover(config: NodeConfig, flags: RecoverFlags, io: Io): Promise<RecoveryResult> {
  const { openQuorumRecovery, STATE_PARTS, RECOVERY_ARCHIVE } = await import("../../server/mod.ts");
  const { site, skipArchive } = flags;
  const archive = { ...RECOVERY_ARCHIVE, skipArchive, onProgress: (line: string) => io.err(formatLines(line)) };
  const siteRequest = site === null ? null : { name: site, lost: flags.lost };
  // This suspends a running node until `recovery` is disposed of. The cluster is not changed before `commit()`.
  await using recovery = await openQuorumRecovery(config, STATE_PARTS, archive, siteRequest);

  await io.err(formatLines(...recovery.lines, SPLIT_BRAIN_WARNING));
  if (flags.dryRun) return { kind: "dry_run" };

  const declared = await readLostNodes(io, flags, recovery.lost);
  if (declared.length === 0) return { kind: "no_nodes_named", lost: recovery.lost };
  const namesExactlyTheLostNodes = recovery.isLost(declared);
  if (!namesExactlyTheLostNodes) return { kind: "wrong_nodes_named", lost: recovery.lost };

  await withDeletionsPrinted(io, () => recovery.commit());
  return { kind: "recovered", wasRunning: recovery.wasRunning };
}

/** Runs the recovery, prints its result, and returns the exit code. */
async function recover(config: NodeConfig, flags: RecoverFlags, io: Io): Outcome {
  const canConfirm = flags.lost.length > 0 || io.inIsTerminal;
  if (!canConfirm && !flags.dryRun) {
    await io.err(
      "Nothing was changed. Without a terminal, list all permanently lost nodes with --lost. " +
        "To see the possible data loss first, use --dry-run\n",
    );
    return EXIT.usage;
  }

  let result: RecoveryResult;
  try {
    result = await confirmAndRecover(config, flags, io);
  } catch (error) {
    await io.err(`Recovery failed. ${messageOf(error)}\n`);
    return EXIT.failure;
  }

  switch (result.kind) {
    case "dry_run":
      await io.err("Dry run: nothing was changed.\n");
      return EXIT.ok;
    case "no_nodes_named":
    case "wrong_nodes_named":
      await io.err(`Nothing was changed. To continue, list all permanently lost nodes: --lost ${result.lost.join()}\n`);
      return result.kind === "no_nodes_named" ? EXIT.usage : EXIT.failure;
    case "recovered":
      await io.out(describeRecovery(flags.site, result));
      return EXIT.ok;
  }
}

export const RECOVER_COMMAND: CliCommand = defineCommand({
  path: "recover",
  summary: "Force a new quorum from a surviving node or site. Use it when the other nodes are permanently lost",
  about: [
    "This command uses the data of a surviving node, not a backup. If the other nodes can be restarted, do that " +
    "instead. If no node has usable data, use pgraft restore. To run PostgreSQL without pgraft, use pgraft eject.",
    "Run it on the surviving node with the most recent data; pgraft may be running there. It reports the possible " +
    "data loss and asks for confirmation. It fails if the WAL archive is ahead of this node or is still growing. " +
    "The result is a single-node cluster. Add the other nodes back with pgraft init --replace.",
    "With --site, the nodes of that site remain in the cluster and must be running. All other nodes, and all read " +
    "replicas, must be stopped and are removed. The node with the most recent data becomes the primary.",
  ],
  examples: {
    "pgraft recover --config /etc/pgraft/pgraft.conf": "Show the possible data loss, and prompt for the lost nodes",
    "pgraft recover --lost node2,node3":
      "Recover without a prompt; node2 and node3 must never restart with their old data",
    "pgraft recover --site west": "Promote site west after the primary site is lost",
  },
  options: {
    lost: listOption(textType("NODE"), "Names or IDs of all permanently lost nodes", {
      fallback: "prompted for if omitted",
    }),
    site: valueOption(textType("SITE"), "Keep only the nodes of this site, which must include this node"),
    skipArchive: flagOption("Accept the loss of commits that exist only in the WAL archive"),
    dryRun: flagOption("Show what would be done without changing anything"),
  },
  ...NODE_ARGUMENTS,
  run: async ({ options, args }, context) => {
    const config = await loadLocalConfig(context, args.settings);
    return await recover(config, options, context.io);
  },
});
