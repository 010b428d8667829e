import { join } from "node:path";
import { listNames, pathExists } from "../../../base/mod.ts";
import { RUN_PGRAFT } from "./program.ts";

const LIBRARY = `/usr/lib/${Deno.build.arch}-linux-gnu/faketime/libfaketimeMT.so.1`;

/** Returns whether Debian's libfaketime is installed, which sets the clock per process. */
export function canSetClocks(): Promise<boolean> {
  return pathExists(LIBRARY);
}

/** A separate wall clock for each node and its child processes. */
export interface Clocks {
  /** The program and its first arguments, up to and without `serve`. */
  readonly command: readonly string[];
  /** A directory of PostgreSQL binaries. A server started from it uses its node's clock. */
  readonly binDir: string;
  /** Sets a node's offset from the system clock, such as `+1d`, `-1d` or `+0`. */
  set(id: number, by: string): Promise<void>;
}

/** A wrapper that selects the clock by the node's ID or its configuration file, then executes the program. */
const SCRIPT = `
for word; do case $word in --node-id=*) id=\${word#*=};; --config=*/node[0-9]*) id=\${word##*/node}; id=\${id%%/*};; esac; done
LD_PRELOAD=${LIBRARY} FAKETIME_TIMESTAMP_FILE="$0/clock$id" exec "$@"
`;

/** The wrapper for PostgreSQL, which gets a separate environment. The data directory identifies the node. */
function serverScript(directory: string, server: string): string {
  return `#!/bin/sh
for word; do case $word in */node[0-9]*) id=\${word##*/node}; id=\${id%%/*};; esac; done
FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 LD_PRELOAD=${LIBRARY} \\
FAKETIME_TIMESTAMP_FILE=${directory}/clock$id exec ${server} "$@"
`;
}

/** Creates a directory with links to the PostgreSQL binaries and a wrapper for `postgres`. */
async function makeBinDir(directory: string, from: string): Promise<string> {
  const binDir = join(directory, "bin");
  await Deno.mkdir(binDir);
  for await (const { name } of Deno.readDir(from)) {
    const path = join(binDir, name);
    if (name !== "postgres") await Deno.symlink(join(from, name), path);
    else {
      const text = serverScript(directory, join(from, name));
      await Deno.writeTextFile(path, text, { mode: 0o755 });
    }
  }
  return binDir;
}

/**
 * Runs a function with adjustable wall clocks. As in a real clock change, monotonic clocks are not affected.
 *
 * @param ids The nodes.
 * @param postgres The directory of the PostgreSQL binaries, or null if they are not needed.
 */
export async function withClocks(
  ids: readonly number[],
  postgres: string | null,
  run: (clocks: Clocks) => Promise<void>,
): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-clocks-" });
  const set = async (id: number, by: string): Promise<void> => {
    const path = join(directory, `clock${id}`);
    // libfaketime reads the file on every clock call, so replace it atomically.
    await Deno.writeTextFile(`${path}.new`, `${by}\n`, { mode: 0o644 });
    await Deno.rename(`${path}.new`, path);
  };
  const before = await listLibraryFiles();
  try {
    // PostgreSQL's user reads it too.
    await Deno.chmod(directory, 0o755);
    for (const id of ids) await set(id, "+0");
    const command = [
      ...["env", "FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"],
      ...["sh", "-c", SCRIPT, directory],
      ...[Deno.execPath(), ...RUN_PGRAFT],
    ];
    const binDir = postgres === null ? "" : await makeBinDir(directory, postgres);
    await run({ command, binDir, set });
  } finally {
    await Deno.remove(directory, { recursive: true });
    for (const path of await listLibraryFiles()) {
      const isOrphan = !before.includes(path) && !await pathExists(`/proc/${path.split("_").at(-1)}`);
      if (isOrphan) await Deno.remove(path).catch(() => {});
    }
  }
}

/** libfaketime makes these for each process, and leaves those of a killed one. Each name ends with the PID. */
async function listLibraryFiles(): Promise<string[]> {
  return (await listNames("/dev/shm")).filter((name) => name.includes("faketime_")).map((name) => `/dev/shm/${name}`);
}
