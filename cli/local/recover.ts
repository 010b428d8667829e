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

const SPLIT_BRAIN_WARNING = "If they ever start again with their old data, they can open a second primary: " +
  "docs/runbooks/lost-quorum.md says how to bar them";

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

  await io.err(`Type the names of the nodes that are off for good (${expected.join(", ")}): `);
  const answer = await io.readLine() ?? "";
  return answer.split(/[\s,]+/).filter((name) => name !== "");
}

function describeRecovery(site: string | null, { wasRunning }: { readonly wasRunning: boolean }): string {
  const subject = wasRunning ? "this node" : "start this node, and it";
  const outcome = site === null ? "becomes the primary" : `opens site ${site}, whose other members need no command`;
  return `Done: ${subject} ${outcome}. ` +
    "Bring back each lost node with pgraft ctl token join here, and pgraft init --join TOKEN --replace NAME there.\n" +
    "A node that pgraft init did not set up runs pgraft rejoin, with the secret that pgraft ctl token secret show prints here.\n" +
    `${CA_NOT_REPLACED}.\n`;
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
  let result: RecoveryResult;
  try {
    result = await confirmAndRecover(config, flags, io);
  } catch (error) {
    await io.err(`Nothing was done. ${messageOf(error)}\n`);
    return EXIT.failure;
  }

  switch (result.kind) {
    case "dry_run":
      await io.err("Dry run: nothing was changed.\n");
      return EXIT.ok;
    case "no_nodes_named":
    case "wrong_nodes_named":
      await io.err(`Nothing was done. To go on, name all nodes that are off for good: --lost ${result.lost.join()}\n`);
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
    "Run it on the survivor with the best data; its service may run. It shows what may be lost and asks. " +
    "It refuses if the WAL archive is ahead of this node, or still growing. " +
    "The node is then the only member of its cluster; pgraft init --replace brings the others back.",
    "With --site, all members of that site stay, and the best of their copies becomes the primary. They must be running.",
  ],
  examples: {
    "pgraft recover --config /etc/pgraft/pgraft.conf": "Show what this node has, and ask which nodes are off for good",
    "pgraft recover --lost node2,node3": "Skip the prompt: these two never start again with their old data",
    "pgraft recover --site west": "Go on with the members of site west, after the primary's site is lost",
  },
  options: {
    lost: listOption(textType("NODE"), "The names or IDs of the nodes that are off for good: all others", {
      fallback: "asked for",
    }),
    site: valueOption(textType("SITE"), "Keep all members of this node's site"),
    skipArchive: flagOption("Continue without the commits that only the archive has"),
    dryRun: flagOption("Say what would happen, and change nothing"),
  },
  ...NODE_ARGUMENTS,
  run: async ({ options, args }, context) => {
    const config = await loadLocalConfig(context, args.settings);
    return await recover(config, options, context.io);
  },
});
