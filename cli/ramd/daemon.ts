import {
  messageOf,
  openSocketPath,
  pollUntil,
  readCommandLine,
  systemClock,
  writeAll,
} from "../../base/mod.ts";
import type { NodeConfig } from "../../server/config/mod.ts";

const START_TIMEOUT_MS = 300_000;
const POLL_MS = 50;

async function isListening({ api }: NodeConfig): Promise<boolean> {
  try {
    using socket = openSocketPath(api.socket);
    (await Deno.connect({ transport: "unix", path: socket.path })).close();
    return true;
  } catch {
    return false;
  }
}

/** Runs this command line again in a session of its own, and waits until that node's API listens. */
export async function startRamdDaemon(
  config: NodeConfig,
  args: readonly string[],
): Promise<void> {
  if (await isListening(config)) {
    throw new Error(
      `A node already runs in ${config.node.dataDir}: stop it first`,
    );
  }
  // The line ends with an empty word. A compiled program has no words for the runtime.
  const runtimeWords = readCommandLine(Deno.pid).slice(
    1,
    -Deno.args.length - 1,
  );
  const child = new Deno.Command(Deno.execPath(), {
    args: [...runtimeWords, "--program-name=ramd", ...args, "--foreground"],
    detached: true,
    stdin: "null",
    stdout: "null",
    stderr: config.log.file === null ? "inherit" : "null",
  }).spawn();
  const exited = new AbortController();
  const limits = {
    clock: systemClock(),
    timeoutMs: START_TIMEOUT_MS,
    everyMs: POLL_MS,
    signal: exited.signal,
  };
  const isUp = await Promise.race([
    pollUntil(async () => await isListening(config) || null, limits),
    child.status.then(() => exited.abort()),
  ]);
  child.unref();
  if (isUp) return;
  throw new Error(
    exited.signal.aborted
      ? "The node did not start: see its log, or run it with --foreground"
      : `The node (process ${child.pid}) is still starting: see its log`,
  );
}

/** Keeps this process's ID in a file until the result is disposed of. Root must have become the node's user. */
export async function holdRamdPidFile(path: string): Promise<AsyncDisposable> {
  await using held = new AsyncDisposableStack();
  const file = held.use(
    await Deno.open(path, { write: true, create: true, mode: 0o644 }).catch(
      (cause) => {
        throw new Error(
          `${
            messageOf(cause)
          }: give a --pid-file that the node's user may write`,
          { cause },
        );
      },
    ),
  );
  if (!await file.tryLock(true)) {
    throw new Error(`A running node holds ${path}: stop it first`);
  }
  // The directory may be root's.
  held.defer(() => Deno.remove(path).catch(() => file.truncate()));
  await file.truncate();
  await writeAll(file, `${Deno.pid}\n`);
  return held.move();
}
