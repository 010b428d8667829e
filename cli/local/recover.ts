/**
 * `pgraft recover`: re-forms the cluster around one node or site after the quorum is permanently lost.
 *
 * A lost node that returns could become a second primary, and pgraft cannot rule that out. So instead of a yes-or-no
 * prompt, the operator must name every lost node.
 *
 * @module
 */
import { logDestructionTo, messageOf, Scope } from "../../base/mod.ts";
import { CA_NOT_REPLACED } from "../ctl/secret_notes.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../framework/command.ts";
import { EXIT } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { flagOption, listOption, valueOption } from "../framework/options.ts";
import { formatLines } from "../framework/text.ts";
import { textType } from "../framework/value_types.ts";
import { loadLocalConfig } from "./load_config.ts";
import { NODE_ARGUMENTS } from "./node_flags.ts";

/** Prompts for the lost nodes. Returns null without a terminal, or for an empty answer. */
async function promptForLostNodes(io: Io, lost: readonly string[]): Promise<string[] | null> {
  if (!io.inIsTerminal) return null;
  await io.err(`Type the names of the nodes that are off for good (${lost.join(", ")}): `);
  const answer = await io.readLine();
  const words = (answer ?? "").split(/[\s,]+/).filter((word) => word !== "");
  return words.length === 0 ? null : words;
}

interface RecoverFlags {
  readonly lost: readonly string[];
  readonly site: string | null;
  readonly skipArchive: boolean;
  readonly dryRun: boolean;
}

function describeRecovery(site: string | null, { wasRunning }: { readonly wasRunning: boolean }): string {
  const next = wasRunning ? "this node" : "start this node, and it";
  const outcome = site === null ? "becomes the primary" : `opens site ${site}, whose other members need no command`;
  return `Done: ${next} ${outcome}. Bring back each lost node with pgraft ctl join-token here, and pgraft init --join TOKEN --replace NAME there.\n` +
    "A node that pgraft init did not set up runs pgraft rejoin, with the secret that pgraft ctl secret show prints here.\n" +
    `${CA_NOT_REPLACED}.\n`;
}

async function recover(
  { lost: declaredLost, site, skipArchive, dryRun }: RecoverFlags,
  args: readonly string[],
  context: CliContext,
): Outcome {
  const { io } = context;
  const config = await loadLocalConfig(context, args);
  const { openQuorumRecovery, STATE_PARTS, RECOVERY_ARCHIVE } = await import("../../server/mod.ts");

  let summary: string;
  try {
    const request = site === null ? null : { name: site, lost: declaredLost };
    await using recovery = await openQuorumRecovery(
      config,
      STATE_PARTS,
      { ...RECOVERY_ARCHIVE, skipArchive, onProgress: (line) => io.err(formatLines(line)) },
      request,
    );
    const { lines, lost } = recovery;
    await io.err(
      formatLines(...lines) +
        "If they ever start again with their old data, they can open a second primary: docs/disasters/lost-majority.md says how to bar them\n",
    );
    if (dryRun) {
      await io.err("Dry run: nothing was changed.\n");
      return EXIT.ok;
    }

    const named = declaredLost.length > 0 ? declaredLost : await promptForLostNodes(io, lost);
    if (named === null || !recovery.isLost(named)) {
      await io.err(`Nothing was done. To go on, name all nodes that are off for good: --lost ${lost.join()}\n`);
      return named === null ? EXIT.usage : EXIT.failure;
    }

    // The node's log is not open, so print what the recovery deletes or moves aside.
    await using logScope = new Scope();
    logDestructionTo((level, line) => {
      if (level === "info") logScope.spawn(() => io.err(formatLines(line)));
    });
    logScope.defer(() => logDestructionTo(null));
    await recovery.commit();
    summary = describeRecovery(site, recovery);
  } catch (error) {
    await io.err(`Nothing was done. ${messageOf(error)}\n`);
    return EXIT.failure;
  }
  await io.out(summary);
  return EXIT.ok;
}

export const RECOVER_COMMAND: CliCommand = defineCommand({
  path: "recover",
  summary: "Go on with one node or site when the majority is lost for good",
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
  run: ({ options, args }, context) => recover(options, args.settings, context),
});
