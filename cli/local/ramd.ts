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
import { VERSION, versionText } from "../framework/version.ts";
import { holdRamdPidFile, startRamdDaemon } from "./daemon.ts";
import { loadConfigAsNodeUser, nodeEnvironment } from "./load_config.ts";
import { loadRamdConfig } from "./ramd_config.ts";
import { parseRamdFlags, RAMD_HELP } from "./ramd_flags.ts";

/** pgraft's own file comes first, because `pgraft init` or `pgraft import` has then superseded RAM's. */
const CONFIG_FILES = [DEFAULT_CONFIG_FILE, "/etc/ramd.conf", "/etc/ramd/ramd.conf"];
const SINGLE_NODE_ADDRESS = "127.0.0.1:7400";

async function findConfigFile(): Promise<string> {
  for (const path of CONFIG_FILES) {
    if (await mayExist(path)) return path;
  }
  return DEFAULT_CONFIG_FILE;
}

/** Completes a file that names no members. That is not the default, or three such hosts would form three clusters. */
function formatSingleNodeHint(args: readonly string[], nodeId: string, sudo: string): string {
  const flags = ["--cluster-members", `${nodeId}@${SINGLE_NODE_ADDRESS}`, "--raft-listen", SINGLE_NODE_ADDRESS];
  return "The file names no nodes. For several hosts, use pgraft init. For a cluster of only this one, run:\n" +
    `  ${sudo}ramd ${[...args, ...flags].map(quoteShellWord).join(" ")}\n`;
}

/** Runs the program under the name `ramd`, whose exit code for every failure is 1. */
export async function runRamd(args: readonly string[], context: CliContext): Outcome {
  const { io } = context;
  const { action, settings, ...flags } = parseRamdFlags(args);
  if (action === "help") return await io.out(RAMD_HELP);
  if (action === "version") return await io.out(versionText());

  const path = flags.configFile ?? (io.env[CONFIG_FILE_VARIABLE] || await findConfigFile());
  const env = nodeEnvironment(context);
  async function load(): Promise<LoadConfigResult> {
    try {
      const { loaded } = await loadRamdConfig(path, settings, env);
      return loaded;
    } catch (error) {
      // On a reload, a broken file is reported and the node keeps running.
      return { ok: false, errors: [{ origin: null, message: messageOf(error) }], warnings: [] };
    }
  }

  // This first load supplies `daemonize` and `pid_file`, which are not settings of the node. Flags override both.
  const file = await loadRamdConfig(path, settings, env);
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
    if (file.loneNodeId !== null && !settings.includes("--cluster-members")) {
      await io.err(formatSingleNodeHint(args, file.loneNodeId, io.isRoot ? "sudo " : ""));
    }
    return EXIT.failure;
  }

  const pidFile = flags.pidFile ?? file.pidFile;
  await using _pidFileLock = pidFile === null ? null : await holdRamdPidFile(pidFile);
  return await runNode(loaded, { version: VERSION, load });
}
