/**
 * Runs a node when the program is started as `ramd`. It accepts ramd's flags, and translates ramd's configuration
 * file on every load.
 *
 * ramd is the daemon that pgraft replaces and emulates.
 *
 * @module
 */
import { messageOf, quoteShellWord } from "../../base/mod.ts";
import type { LoadConfigResult } from "../../server/platform/config/load.ts";
import { formatCheckReport } from "../../server/platform/config/check_report.ts";
import { CONFIG_FILE_VARIABLE, DEFAULT_CONFIG_FILE } from "../../server/platform/config/sources.ts";
import { mayExist } from "../../server/platform/os/root_files.ts";
import { runNode } from "../../server/run.ts";
import type { CliContext, Outcome } from "../framework/command.ts";
import { EXIT } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { formatLines } from "../framework/text.ts";
import { VERSION, versionText } from "../framework/version.ts";
import { holdRamdPidFile, startRamdDaemon } from "./daemon.ts";
import { loadConfigAsNodeUser, nodeEnvironment } from "./load_config.ts";
import { loadRamdConfig } from "./ramd_config.ts";
import { parseRamdFlags, RAMD_HELP } from "./ramd_flags.ts";

/** pgraft's own file comes first, because `pgraft init` or `pgraft import` has then superseded RAM's. */
const CONFIG_FILES = [DEFAULT_CONFIG_FILE, "/etc/ramd.conf", "/etc/ramd/ramd.conf"];
const SINGLE_NODE_ADDRESS = "127.0.0.1:7400";
/** ramd's file has no pg_hba rules, and without one no client can log in. */
const SINGLE_NODE_RULE = "postgresql.hba.clients=host all all samehost scram-sha-256";

async function findConfigFile(): Promise<string> {
  for (const path of CONFIG_FILES) {
    if (await mayExist(path)) return path;
  }
  return DEFAULT_CONFIG_FILE;
}

/** Completes a file that names no members. That is not the default, or three such hosts would form three clusters. */
function singleNodeFlags(nodeId: string): string[] {
  return [
    ...["--cluster-members", `${nodeId}@${SINGLE_NODE_ADDRESS}`],
    ...["--raft-listen", SINGLE_NODE_ADDRESS],
    ...["--set", SINGLE_NODE_RULE],
  ];
}

function formatSingleNodeHint(args: readonly string[], sudo: string): string {
  return "The file names no nodes. For several hosts, use pgraft init. For a cluster of only this one, run:\n" +
    `  ${sudo}ramd ${args.map(quoteShellWord).join(" ")}\n`;
}

/** Stops the node, and also PostgreSQL, because `pgraft stop --postgres` cannot read ramd's file. */
async function stopRamd(io: Io, load: () => Promise<LoadConfigResult>): Outcome {
  // Import before dropping root: when run from source, the npm packages are in root's cache.
  const { stopLocalNode } = await import("../../server/mod.ts");
  const loaded = await loadConfigAsNodeUser(load, { isRoot: io.isRoot, createsDirectories: false, withSecrets: false });
  if (!loaded.ok) {
    await io.err(formatCheckReport(loaded));
    return EXIT.failure;
  }
  await io.out(formatLines(...await stopLocalNode(loaded.config, { postgres: true })));
}

/** Runs the program under the name `ramd`, whose exit code for every failure is 1. */
export async function runRamd(args: readonly string[], context: CliContext): Outcome {
  const { io } = context;
  const { action, settings, ...flags } = parseRamdFlags(args);
  if (action === "help") return await io.out(RAMD_HELP);
  if (action === "version") return await io.out(versionText());

  const path = flags.configFile ?? (io.env[CONFIG_FILE_VARIABLE] || await findConfigFile());
  const env = nodeEnvironment(context);
  async function load(moreSettings: readonly string[] = []): Promise<LoadConfigResult> {
    try {
      const { loaded } = await loadRamdConfig(path, [...settings, ...moreSettings], env);
      return loaded;
    } catch (error) {
      // On a reload, a broken file is reported and the node keeps running.
      return { ok: false, errors: [{ origin: null, message: messageOf(error) }], warnings: [] };
    }
  }

  // This first load supplies `daemonize` and `pid_file`, which are not settings of the node. Flags override both.
  const file = await loadRamdConfig(path, settings, env);
  const missingFlags = file.loneNodeId === null || file.loaded.ok ? [] : singleNodeFlags(file.loneNodeId);
  // Stopping needs only the node's directories, so the operator need not repeat the flags that started it.
  if (action === "stop") return await stopRamd(io, () => load(missingFlags));

  const isCheck = action === "check";
  const shouldDaemonize = !isCheck && (flags.daemonize ?? file.daemonize);
  // An invalid configuration is reported below, in the foreground.
  if (shouldDaemonize && file.loaded.ok) return await startRamdDaemon(file.loaded.config, args);

  const loaded = await loadConfigAsNodeUser(load, {
    isRoot: io.isRoot,
    createsDirectories: !isCheck,
    withSecrets: isCheck,
  });
  if (isCheck) {
    await io.out(formatCheckReport(loaded));
    return loaded.ok ? EXIT.ok : EXIT.failure;
  }
  if (!loaded.ok) {
    await io.err(formatCheckReport(loaded));
    // Recommend a command only if it would work.
    if (missingFlags.length > 0 && (await load(missingFlags)).ok) {
      await io.err(formatSingleNodeHint([...args, ...missingFlags], io.isRoot ? "sudo " : ""));
    }
    return EXIT.failure;
  }

  const pidFile = flags.pidFile ?? file.pidFile;
  await using _pidFileLock = pidFile === null ? null : await holdRamdPidFile(pidFile);
  return await runNode(loaded, { version: VERSION, load });
}
