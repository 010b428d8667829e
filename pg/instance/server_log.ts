import { messageOf, pathExists, removeIfThere } from "../../base/mod.ts";
import type { InstanceContext } from "./instance_context.ts";

/** The default size at which the server log is rotated. */
const MAX_LOG_BYTES = 16 * 1024 * 1024;
/** The default number of log files, including the current one. */
const LOG_FILES = 5;
const CHUNK_BYTES = 64 * 1024;

/**
 * Rotates a large server log; `server.log.1` is the newest archive. PostgreSQL keeps the file open, so it is copied
 * and truncated. Lines written between the two steps are lost.
 *
 * @param context The instance.
 * @returns Whether the log was rotated.
 */
export async function rotateLog(context: InstanceContext): Promise<boolean> {
  const turn = context.logTurn;
  const mine = turn.last.then(() => rotate(context));
  turn.last = mine.catch(() => {});
  return await mine;
}

/** Creates the log file if needed and returns its size. */
export async function openLog(context: InstanceContext): Promise<number> {
  await rotateLog(context);
  const { serverLog } = context;
  using file = await Deno.open(serverLog, {
    append: true,
    create: true,
    mode: 0o600,
  });
  return (await file.stat()).size;
}

async function rotate(context: InstanceContext): Promise<boolean> {
  const { serverLog, options } = context;
  const { maxBytes = MAX_LOG_BYTES, files = LOG_FILES } = options.serverLog ??
    {};
  if (!await pathExists(serverLog)) return false;
  const { size } = await Deno.stat(serverLog);
  if (size <= maxBytes) return false;
  try {
    if (files > 1) await putAside(context, files);
  } catch (error) {
    // A log without bound would fill the disk that the data is on.
    options.log(
      "warning",
      `What "${serverLog}" held is given up, it could not be put aside: ${
        messageOf(error)
      }`,
    );
  }
  await Deno.truncate(serverLog, 0);
  return true;
}

async function putAside(
  context: InstanceContext,
  files: number,
): Promise<void> {
  const { serverLog } = context;
  const draft = `${serverLog}.pgraft-new`;
  // The oldest goes first, which makes room for the copy.
  await removeIfThere(`${serverLog}.${files - 1}`);
  try {
    await removeIfThere(draft);
    await copy(serverLog, draft);
    for (let number = files - 2; number >= 1; number--) {
      const from = `${serverLog}.${number}`;
      if (await pathExists(from)) {
        await Deno.rename(from, `${serverLog}.${number + 1}`);
      }
    }
    await Deno.rename(draft, `${serverLog}.1`);
  } finally {
    await removeIfThere(draft);
  }
}

/** Copies a growing file until a read reaches its end. */
async function copy(from: string, to: string): Promise<void> {
  using source = await Deno.open(from);
  using target = await Deno.open(to, {
    write: true,
    createNew: true,
    mode: 0o600,
  });
  const chunk = new Uint8Array(CHUNK_BYTES);
  for (;;) {
    const count = await source.read(chunk);
    if (count === null) return;
    for (let at = 0; at < count;) {
      at += await target.write(chunk.subarray(at, count));
    }
  }
}
