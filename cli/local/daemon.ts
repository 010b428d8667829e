/**
 * Daemonizing and PID files, for `ramd`. `pgraft serve` leaves both to a service manager.
 *
 * @module
 */
import { messageOf, openSocketPath, ownCommand, pollUntil, systemClock, writeAll } from "../../base/mod.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";

const START_TIMEOUT_MS = 300_000;
const POLL_MS = 50;

async function isListening({ api }: NodeConfig): Promise<boolean> {
  try {
    using socket = openSocketPath(api.socket);
    (await Deno.connect({ transport: "unix", path: socket.path })).close();
    return true;
  } catch {
    // This is a probe: whatever the error, no node is reachable. A node that fails to start logs the cause.
    return false;
  }
}

/** Daemonizes: runs this command line again in a new session, and waits until that node's API listens. */
export async function startRamdDaemon(config: NodeConfig, args: readonly string[]): Promise<void> {
  if (await isListening(config)) throw new Error(`A node is already running in ${config.node.dataDir}. Stop it first`);

  const [program = "", ...runtimeWords] = ownCommand();
  const child = new Deno.Command(program, {
    // The last flag wins, so --foreground keeps the child from daemonizing again.
    args: [...runtimeWords, "--program-name=ramd", ...args, "--foreground"],
    detached: true,
    stdin: "null",
    stdout: "null",
    stderr: config.log.file === null ? "inherit" : "null",
  }).spawn();

  const state = await waitForStart(child, config);
  child.unref();
  if (state === "exited") throw new Error("The node failed to start. Check its log, or run it with --foreground");
  if (state === "starting") {
    throw new Error(`Timed out waiting for the node (PID ${child.pid}), which is still starting. Check its log`);
  }
}

/** Waits until the node listens, its process exits, or the time is up. */
async function waitForStart(
  child: Deno.ChildProcess,
  config: NodeConfig,
): Promise<"listening" | "exited" | "starting"> {
  const exited = new AbortController();
  const limits = { clock: systemClock(), timeoutMs: START_TIMEOUT_MS, everyMs: POLL_MS, signal: exited.signal };
  const listening = pollUntil(async () => await isListening(config) ? true : null, limits);
  const exit = child.status.then(() => exited.abort());

  // Only a successful probe yields true. A timeout and an exit are told apart by the signal.
  if (await Promise.race([listening, exit])) return "listening";
  return exited.signal.aborted ? "exited" : "starting";
}

/** Holds a PID file until the result is disposed of. Call it after dropping root. */
export async function holdRamdPidFile(path: string): Promise<AsyncDisposable> {
  await using resources = new AsyncDisposableStack();
  const file = resources.use(
    await Deno.open(path, { write: true, create: true, mode: 0o644 }).catch((cause) => {
      throw new Error(
        `Could not open the PID file: ${messageOf(cause)}. Specify a --pid-file that the node's OS user can write to`,
        { cause },
      );
    }),
  );
  // The exclusive lock shows that a node is running, so a file left by a crash is no obstacle. The file must not be
  // truncated or removed before the lock is held.
  if (!await file.tryLock(true)) throw new Error(`PID file ${path} is locked by a running node. Stop that node first`);

  // The node's user cannot remove a file from a directory of root's, so it empties the file instead.
  resources.defer(() => Deno.remove(path).catch(() => file.truncate()));
  await file.truncate();
  await writeAll(file, `${Deno.pid}\n`);
  return resources.move();
}
