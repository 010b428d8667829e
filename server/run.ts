import { messageOf, releaseFreedMemory, systemClock } from "../base/mod.ts";
import { refuseEjectedNode } from "./members/ejected.ts";
import { refuseWipedNode } from "./members/local_commands.ts";
import { Node } from "./node.ts";
import type { LoadConfigResult } from "./platform/config/load.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { changedSettings } from "./platform/config/report.ts";
import { CLUSTER_SETTING_NAMES } from "./platform/config/settings.ts";
import type { SettingsInForce } from "./platform/config/applied_settings.ts";
import { formatConfigProblem } from "./platform/config/sources.ts";
import { NO_HOST, type NodeHost, type ReloadOutcome } from "./platform/local_node.ts";
import { logger } from "./platform/observe/logger.ts";
import { configureLogging, openLogFile } from "./platform/observe/logging.ts";
import { holdPidFile, lockDataDirectory, STOP_SIGNALS, type StopRequest } from "./platform/state/data_directory.ts";
import { raisePriority } from "./platform/os/priority.ts";
import { openNotifySocket, type ServiceNotifier, startServiceNotifier } from "./platform/service_notifier.ts";

const LOG = logger("node");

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
  await using held = new AsyncDisposableStack();
  const file = held.use(path === null ? null : await openLogFile(path));
  const logging = await configureLogging({
    level,
    format,
    node: { id: config.node.id, name: config.node.name },
    ...file && { output: file },
  });
  held.defer(() => logging.dispose());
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
    for (let current = config;;) {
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
    if (state.exit.signal.aborted) Deno.exit(130);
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
  using held = new DisposableStack();
  let node: Node;
  {
    using _lock = await lockDataDirectory(dataDir, signals.exit.signal);
    if (signals.exit.signal.aborted) return 0;
    await refuseEjectedNode(config);
    await refuseWipedNode(dataDir);
    node = await Node.start(config, version, host);
    held.use(await holdPidFile(dataDir));
  }
  signals.reload = createReloadHandler({ config, load, settings: node.local.settings });
  held.defer(() => signals.reload = NO_HOST.reloadConfig);
  releaseFreedMemory();
  service?.ready(() => node.describe());
  const end = await Promise.race([signals.request.promise, node.ended]);
  if (end === null) return 0;
  if (typeof end !== "string") {
    LOG.fatal(`The node has ended: ${messageOf(end)}`);
    return 1;
  }
  const status = end === "suspend" ? "Stopping until a local command has finished" : "Stopping";
  LOG.info(status);
  service?.show(status);
  // A local command stops PostgreSQL itself if it needs to, and must not cause a switchover.
  await node.stop(({ suspend: "keep", stop_postgres: "stop", stop: config.postgresql.onStop } as const)[end]);
  return end === "suspend" ? "suspended" : 0;
}

/** After the bootstrap, not even a restart applies such a setting of the file. */
function isBootstrapOnly(name: string): boolean {
  return /^postgresql\.(?:hba|parameters)\./.test(name) ||
    CLUSTER_SETTING_NAMES.some((key) => name === `cluster.${key}`);
}

interface ReloadOptions {
  /** The configuration that the node was started with. */
  readonly config: NodeConfig;
  readonly load: () => Promise<LoadConfigResult>;
  readonly settings: SettingsInForce;
}

/**
 * Creates the handler for SIGHUP and the API. It rereads the configuration, applies the reloadable settings and logs
 * those that need a restart. An invalid configuration changes nothing. The handler never rejects. Calls that arrive
 * during a reload cause one more reload.
 */
function createReloadHandler({ config, load, settings }: ReloadOptions): () => Promise<ReloadOutcome> {
  let inForce = config;
  let last: Promise<unknown> = Promise.resolve();
  let next: Promise<ReloadOutcome> | null = null;

  async function reload(): Promise<ReloadOutcome> {
    next = null;
    const loaded = await load();
    if (!loaded.ok) {
      const why = loaded.errors.map(formatConfigProblem).join("; ");
      LOG.error(`The configuration was read again and is wrong, so nothing changes: ${why}`);
      return { kind: "failed" };
    }
    const changed = changedSettings(inForce, loaded.config);
    const ignored = changed.filter((name) => isBootstrapOnly(name) || name in settings.shared);
    const taken = changed.filter((name) => name === "log.level" && !ignored.includes(name));
    const waiting = changed.filter((name) => !ignored.includes(name) && !taken.includes(name));
    const { level } = loaded.config.log;
    inForce = { ...inForce, log: { ...inForce.log, level } };
    settings.reload(loaded.config);
    LOG.info(
      changed.length === 0
        ? "The configuration was read again: nothing has changed"
        : "The configuration was read again",
      {
        ...taken.length === 0 ? {} : { in_force: taken.join(", ") },
        ...waiting.length === 0 ? {} : { needs_restart: waiting.join(", ") },
        ...ignored.length === 0 ? {} : { needs_ctl_config_set: ignored.join(", ") },
      },
    );
    return { kind: "read", changed, applied: taken };
  }

  return () => {
    next ??= last.then(reload).catch((error): ReloadOutcome => {
      LOG.error(`The configuration can't be read again: ${messageOf(error)}`);
      return { kind: "failed" };
    });
    last = next;
    return next;
  };
}
