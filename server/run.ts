/**
 * The process of `pgraft serve`: logging, signals, the PID file and systemd's notifications around a {@linkcode Node}.
 * A local command such as `pgraft recover` can suspend the node; the process then stays alive, and starts it again
 * afterwards.
 *
 * @module
 */
import { messageOf, releaseFreedMemory, systemClock, unmapLargeBuffersOnFree } from "../base/mod.ts";
import { refuseEjectedNode } from "./members/local/ejected.ts";
import { refuseWipedNode } from "./members/local/wipe.ts";
import { Node } from "./node.ts";
import type { LoadConfigResult, ValidConfig } from "./platform/config/load.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { formatConfigProblem } from "./platform/config/sources.ts";
import { NO_HOST, type NodeHost } from "./platform/node_host.ts";
import { openLogFile } from "./platform/observe/log_file.ts";
import { logger } from "./platform/observe/logger.ts";
import { configureLogging } from "./platform/observe/logging.ts";
import { holdPidFile, lockDataDirectory } from "./platform/os/node_lock.ts";
import { raisePriority } from "./platform/os/priority.ts";
import { openNotifySocket, type ServiceNotifier, startServiceNotifier } from "./platform/service_notifier.ts";
import { createReloadHandler } from "./reload.ts";
import { ProcessSignals } from "./signals.ts";

const LOG = logger("node");

/** Options that `pgraft serve` passes to {@linkcode runNode}. */
interface RunNodeOptions {
  /** The program's version. */
  readonly version: string;
  /** Reads the configuration again. */
  readonly load: () => Promise<LoadConfigResult>;
}

/** The parts of the process that outlive a suspended node. */
interface ProcessContext extends RunNodeOptions {
  readonly signals: ProcessSignals;
  readonly host: NodeHost;
  readonly service: ServiceNotifier | null;
  /** Directs SIGHUP and `host.reloadConfig` to the current node. */
  readonly setReloadHandler: (handler: NodeHost["reloadConfig"]) => void;
}

/**
 * Runs a node until a signal stops it: gracefully on the first signal, immediately on the second. Returns the exit code
 * of the process.
 */
export async function runNode(
  { config, warnings }: Pick<ValidConfig, "config" | "warnings">,
  options: RunNodeOptions,
): Promise<number> {
  const { level, format } = config.log;
  const logPath = config.log.file;
  await using resources = new AsyncDisposableStack();
  const logFile = resources.use(logPath === null ? null : await openLogFile(logPath));
  const logging = configureLogging({
    level,
    format,
    node: { id: config.node.id, name: config.node.name },
    output: logFile ?? Deno.stderr,
  });
  resources.defer(() => logging.dispose());
  for (const warning of warnings) {
    LOG.warning("config_warning", "Configuration has a problem", { reason: formatConfigProblem(warning) });
  }
  raisePriority(config.node.nice);

  // Signal handlers outlive each node, so they reload through this variable. `runOnce()` sets it while a node runs.
  let reloadConfig = NO_HOST.reloadConfig;
  using signals = new ProcessSignals(async () => {
    // SIGHUP also announces a log rotation. A failure to reopen the file must not prevent the reload.
    await logFile?.reopen().catch((error) =>
      LOG.error("log_reopen_failed", "Could not reopen the log file", { reason: messageOf(error) })
    );
    await reloadConfig();
  });
  const host: NodeHost = {
    recentLogs: () => logging.recent(),
    setLevel: (level) => logging.setLevel(level),
    reloadConfig: () => reloadConfig(),
  };

  using service = startServiceNotifier({
    env: Deno.env.toObject(),
    pid: Deno.pid,
    clock: systemClock(),
    open: openNotifySocket,
  });
  const setReloadHandler = (handler: NodeHost["reloadConfig"]): void => {
    reloadConfig = handler;
  };
  try {
    return await runUntilExit(config, { ...options, signals, host, service, setReloadHandler });
  } catch (error) {
    // The process was told to exit while it waited for the directory's lock.
    if (error instanceof Deno.errors.Busy && signals.exiting.aborted) return 0;
    LOG.fatal("node_start_failed", "Could not start the node", { reason: messageOf(error) });
    return 1;
  }
}

/** Runs the node, and starts it again after each suspension. Returns the exit code. */
async function runUntilExit(initialConfig: NodeConfig, context: ProcessContext): Promise<number> {
  const { signals, load } = context;
  let config = initialConfig;
  while (true) {
    const outcome = await runOnce(config, context);
    if (outcome === "stopped") return 0;
    if (outcome === "failed") return 1;

    // Reload the file, because the command that suspended the node has acted on its current content.
    const loaded = await load();
    if (!loaded.ok) throw new Error(loaded.errors.map(formatConfigProblem).join("; "));
    config = loaded.config;
    // A stop signal during the suspension shows only in `exiting`, because `request` was already resolved. No await may
    // separate this check from `clearRequest()`.
    if (signals.exiting.aborted) return 0;
    signals.clearRequest();
  }
}

/** Runs the node from one start to the next stop. */
async function runOnce(
  config: NodeConfig,
  { version, load, signals, host, service, setReloadHandler }: ProcessContext,
): Promise<"stopped" | "suspended" | "failed"> {
  const { dataDir } = config.node;
  using resources = new DisposableStack();
  let node: Node;

  // The directory is locked only during the start. Afterwards, commands find the node by its PID file.
  {
    using _lock = await lockDataDirectory(dataDir, signals.exiting);
    if (signals.exiting.aborted) return "stopped";
    await refuseEjectedNode(config);
    await refuseWipedNode(dataDir);
    node = await Node.start(config, version, host);
    resources.use(await holdPidFile(dataDir));
  }

  setReloadHandler(createReloadHandler({ config, load, settings: node.local.settings }));
  resources.defer(() => setReloadHandler(NO_HOST.reloadConfig));
  releaseFreedMemory();
  unmapLargeBuffersOnFree();
  service?.ready(() => node.describe());

  const event = await Promise.race([
    signals.request.then((request) => ({ kind: "signal", request }) as const),
    node.ended.then((error) => ({ kind: "ended", error }) as const),
  ]);
  if (event.kind === "ended") {
    if (event.error === null) return "stopped";
    LOG.fatal("node_failed", "Node stopped because of an error", { reason: messageOf(event.error) });
    return "failed";
  }

  const { request } = event;
  const status = request === "suspend" ? "Stopping until pgraft recover or pgraft rejoin has finished" : "Stopping";
  LOG.info("node_stopping", "Stopping the node", { request });
  service?.show(status);

  // A local command stops PostgreSQL itself if it needs to, and must not cause a switchover.
  const onStop = { suspend: "keep", stop_postgres: "stop", stop: config.postgresql.onStop } as const;
  await node.stop(onStop[request]);
  return request === "suspend" ? "suspended" : "stopped";
}
