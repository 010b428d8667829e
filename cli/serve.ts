import { messageOf } from "../base/mod.ts";
import { formatCheckReport, type NodeConfig } from "../server/config/mod.ts";
import { type CliCommand, type CliContext, defineCommand } from "./command.ts";
import { EXIT } from "./exit_codes.ts";
import {
  createConfigLoader,
  loadConfigAsNodeUser,
  NODE_FLAGS,
} from "./node_flags.ts";
import { flagOption, restArguments } from "./options.ts";
import { VERSION } from "./version.ts";

interface ServeOptions {
  readonly check: boolean;
  readonly adopt: boolean;
  readonly dryRun: boolean;
}

async function serve(
  { check, adopt, dryRun }: ServeOptions,
  args: readonly string[],
  context: CliContext,
): Promise<number> {
  const { io } = context;
  const load = createConfigLoader(
    context,
    adopt ? [...args, "--cluster-adopt=true"] : args,
  );
  const loaded = await loadConfigAsNodeUser(load, {
    isRoot: io.isRoot,
    runs: !check && !dryRun,
    withSecrets: check,
  });
  if (check) {
    await io.out(formatCheckReport(loaded));
    return loaded.ok ? EXIT.ok : EXIT.usage;
  }
  if (!loaded.ok) {
    await io.err(formatCheckReport(loaded));
    return EXIT.usage;
  }
  if (dryRun) return await tryAdoption(loaded.config, context);
  const { runNode } = await import("../server/mod.ts");
  return await runNode(loaded, { version: VERSION, load });
}

async function tryAdoption(
  config: NodeConfig,
  { io }: CliContext,
): Promise<number> {
  if (!config.cluster.adopt) {
    await io.err("--dry-run says what --adopt would change; give both\n");
    return EXIT.usage;
  }
  const { reportAdoption } = await import("../server/mod.ts");
  try {
    const { text, isOk } = await reportAdoption(config);
    await io.out(text);
    return isOk ? EXIT.ok : EXIT.failure;
  } catch (error) {
    await io.err(`${messageOf(error)}\n`);
    return EXIT.failure;
  }
}

/** `pgraft serve`. */
export const SERVE_COMMAND: CliCommand = defineCommand({
  path: "serve",
  summary: "Run a node",
  about: [
    "Settings are read from flags, then environment variables, then the file of --config " +
    "(/etc/pgraft/pgraft.conf when it is there), then defaults.",
  ],
  examples: [
    {
      line: "pgraft serve --config /etc/pgraft/pgraft.conf",
      does: "Run the node that a file describes",
    },
    {
      line: "pgraft serve --config node1.conf --check",
      does:
        "Print every setting with its source, and what is wrong, and run nothing",
    },
    {
      line: "pgraft serve --config node1.conf --adopt --dry-run",
      does: "Show what adopting the node's existing database would change",
    },
    {
      line: "pgraft serve --node-id 1 --cluster-members 1@127.0.0.1:7400 " +
        "--raft-listen 127.0.0.1:7400",
      does: "Run a node alone",
    },
  ],
  options: {
    check: flagOption({
      help:
        "Print the settings with their sources and exit, 2 if they are wrong",
    }),
    adopt: flagOption({
      help:
        "Bootstrap the cluster from one member's existing database; set it on all initial members; the same as --cluster-adopt=true",
    }),
    dryRun: flagOption({
      help:
        "With --adopt: print what would change, or what prevents adoption, and change nothing",
    }),
  },
  args: { settings: restArguments("SETTING", "The settings below, as flags") },
  ownFlags: NODE_FLAGS,
  run: ({ options, args }, context) => serve(options, args.settings, context),
});
