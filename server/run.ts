/**
 * The process of `pgraft serve`: logging, signals, the PID file and systemd's notifications around a {@linkcode Node}.
 * A local command such as `pgraft recover` can suspend the node; the process then stays alive, and starts it again
 * afterwards.
 *
 * @module
 */
import { messageOf, releaseFreedMemory, systemClock } from "../base/mod.ts";
import { refuseEjectedNode } from "./members/local/ejected.ts";
import { refuseWipedNode } from "./members/local/wipe.ts";
import { Node } from "./node.ts";
import type { LoadConfigResult } from "./platform/config/load.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { formatConfigProblem } from "./platform/config/sources.ts";
import { NO_HOST, type NodeHost } from "./platform/node_host.ts";
import { openLogFile } from "./platform/observe/log_file.ts";
import { logger } from "./platform/observe/logger.ts";
import { configureLogging } from "./platform/observe/logging.ts";
import { holdPidFile, lockDataDirectory, STOP_SIGNALS, type StopRequest } from "./platform/os/node_lock.ts";
import { raisePriority } from "./platform/os/priority.ts";
import { openNotifySocket, type ServiceNotifier, startServiceNotifier } from "./platform/service_notifier.ts";
import { createReloadHandler } from "./reload.ts";

const LOG = logger("node");
/** The exit code after a second stop signal: 128 + SIGINT, as shells report it. */
const EXIT_INTERRUPTED = 130;

/** A configuration without errors. */
type ConfigWithWarnings = Pick<Extract<LoadConfigResult, { readonly ok: true }>, "config" | "warnings">;

/** Options that `pgraft serve` passes to {@linkcode runNode}. */
interface RunNodeOptions {
  /** The program's version. */
  readonly version: string;
  /** Reads the configuration again. */
  readonly load: () => Promise<LoadConfigResult>;
}

/** What the signals of this process have requested. */
interface SignalState {
  /** Aborts when the process is to exit. */
  readonly exit: AbortController;
  /** Resolves at the next request to stop or suspend the node. */
  request: PromiseWithResolvers<StopRequest>;
  /** Reads the configuration again; does nothing while no node runs. */
  reload: NodeHost["reloadConfig"];
}

/** Runs a node until a signal stops it: gracefully on the first signal, immediately on the second. */
export async function runNode({ config, warnings }: ConfigWithWarnings, options: RunNodeOptions): Promise<number> {
  const { level, format, file: path } = config.log;
  await using resources = new AsyncDisposableStack();
  const file = resources.use(path === null ? null : await openLogFile(path));
  const logging = configureLogging({
    level,
    format,
    node: { id: config.node.id, name: config.node.name },
    output: file ?? Deno.stderr,
  });
  resources.defer(() => logging.dispose());
  for (const warning of warnings) LOG.warning(formatConfigProblem(warning));
  raisePriority(config.node.nice);
  const signals: SignalState = {
    exit: new AbortController(),
    request: Promise.withResolvers(),
    reload: NO_HOST.reloadConfig,
  };

  using _listeners = listenForSignals(signals, async () => {
    await file?.reopen().catch((error) => LOG.error(`The log file cannot be opened again: ${messageOf(error)}`));
    await signals.reload();
  });
  const host: NodeHost = {
    recentLogs: () => logging.recent(),
    setLevel: (level) => logging.setLevel(level),
    reloadConfig: () => signals.reload(),
  };

  using service = startServiceNotifier({
    env: Deno.env.toObject(),
    pid: Deno.pid,
    clock: systemClock(),
    open: openNotifySocket,
  });
  try {
    let current = config;
    while (true) {
      const code = await runOnce(current, options, signals, host, service);
      if (code !== "suspended") return code;
      // The command that suspended the node has checked the file as it is now.
      const loaded = await options.load();
      if (!loaded.ok) throw new Error(loaded.errors.map(formatConfigProblem).join("; "));
      current = loaded.config;
      if (signals.exit.signal.aborted) return 0;
      signals.request = Promise.withResolvers();
    }
  } catch (error) {
    // The process was told to exit while it waited for the directory's lock.
    if (error instanceof Deno.errors.Busy && signals.exit.signal.aborted) return 0;
    LOG.fatal(`The node can't run: ${messageOf(error)}`);
    return 1;
  }
}

function listenForSignals(state: SignalState, onHangUp: () => void): Disposable {
  const listeners = new DisposableStack();
  const listen = (signal: Deno.Signal, listener: () => void): void => {
    Deno.addSignalListener(signal, listener);
    listeners.defer(() => Deno.removeSignalListener(signal, listener));
  };

  const exit = (request: StopRequest): void => {
    if (state.exit.signal.aborted) Deno.exit(EXIT_INTERRUPTED);
    state.exit.abort();
    state.request.resolve(request);
  };

  listen("SIGINT", () => exit("stop"));
  listen(STOP_SIGNALS.stop, () => exit("stop"));
  listen(STOP_SIGNALS.stop_postgres, () => exit("stop_postgres"));
  listen(STOP_SIGNALS.suspend, () => state.request.resolve("suspend"));

  // A closed terminal also sends SIGHUP.
  listen("SIGHUP", onHangUp);
  return listeners;
}

/** Runs the node from one start to the next stop, and returns the exit code. */
async function runOnce(
  config: NodeConfig,
  { version, load }: RunNodeOptions,
  signals: SignalState,
  host: NodeHost,
  service: ServiceNotifier | null,
): Promise<number | "suspended"> {
  const { dataDir } = config.node;
  using resources = new DisposableStack();
  let node: Node;

  // The directory is locked only during the start. Afterwards, commands find the node by its PID file.
  {
    using _lock = await lockDataDirectory(dataDir, signals.exit.signal);
    if (signals.exit.signal.aborted) return 0;
    await refuseEjectedNode(config);
    await refuseWipedNode(dataDir);
    node = await Node.start(config, version, host);
    resources.use(await holdPidFile(dataDir));
  }

  signals.reload = createReloadHandler({ config, load, settings: node.local.settings });
  resources.defer(() => {
    signals.reload = NO_HOST.reloadConfig;
  });
  releaseFreedMemory();
  service?.ready(() => node.describe());

  // Either a signal requests a stop, or the node ends first, with an error or without.
  const outcome = await Promise.race([signals.request.promise, node.ended]);
  if (outcome === null) return 0;
  if (typeof outcome !== "string") {
    LOG.fatal(`The node has ended: ${messageOf(outcome)}`);
    return 1;
  }

  const status = outcome === "suspend" ? "Stopping until a local command has finished" : "Stopping";
  LOG.info(status);
  service?.show(status);

  // A local command stops PostgreSQL itself if it needs to, and must not cause a switchover.
  const onStop = { suspend: "keep", stop_postgres: "stop", stop: config.postgresql.onStop } as const;
  await node.stop(onStop[outcome]);
  return outcome === "suspend" ? "suspended" : 0;
}
