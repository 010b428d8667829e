import { existsSync } from "node:fs";
import { join } from "node:path";
import { listNames } from "../../base/mod.ts";
import { StandRefusal } from "./system.ts";

const LIBRARIES = [
  `/usr/lib/${Deno.build.arch}-linux-gnu`,
  "/usr/lib64",
  "/usr/lib",
].map((folder) => `${folder}/faketime/libfaketimeMT.so.1`);

/** The wall clock of a node and its PostgreSQL. As in a real jump, monotonic clocks are not affected. */
export interface StandClock {
  /** The command prefix that gives a program this clock. */
  readonly prefix: readonly string[];
  /** PostgreSQL's programs, whose server has this clock. */
  readonly binDir: string;
  offsetSeconds(): number;
  /** Takes effect within a second. */
  set(offsetSeconds: number): Promise<void>;
}

/** Creates a clock by libfaketime. Without that library, it is the machine's and refuses to be set. */
export async function createStandClock(
  root: string,
  id: number,
  programs: string,
): Promise<StandClock> {
  const library = LIBRARIES.find((path) => existsSync(path));
  const file = join(root, `clock${id}`);
  let offset = 0;
  const set = async (seconds: number): Promise<void> => {
    if (!library && seconds !== 0) {
      throw new StandRefusal(
        "A clock fault needs libfaketime: install it, and start the stand again",
      );
    }
    await Deno.writeTextFile(
      `${file}.new`,
      `${seconds < 0 ? "" : "+"}${seconds}\n`,
      { mode: 0o644 },
    );
    await Deno.rename(`${file}.new`, file);
    offset = seconds;
  };
  const clock = { set, offsetSeconds: () => offset };
  if (!library) return { ...clock, prefix: [], binDir: programs };
  await set(0);
  const prefix = [
    "env",
    `LD_PRELOAD=${library}`,
    `FAKETIME_TIMESTAMP_FILE=${file}`,
    "FAKETIME_CACHE_DURATION=1",
    "FAKETIME_DONT_FAKE_MONOTONIC=1",
    "FAKETIME_DISABLE_SHM=1",
    "NO_FAKE_STAT=1",
  ];
  const binDir = join(root, `bin${id}`);
  await Deno.mkdir(binDir);
  for (const name of await listNames(programs)) {
    if (name !== "postgres") {
      await Deno.symlink(join(programs, name), join(binDir, name));
    }
  }
  // A node passes none of its environment on to PostgreSQL.
  const words = [...prefix, join(programs, "postgres")].map((word) =>
    `'${word.replaceAll("'", "'\\''")}'`
  );
  await Deno.writeTextFile(
    join(binDir, "postgres"),
    `#!/bin/sh\nexec ${words.join(" ")} "$@"\n`,
    { mode: 0o755 },
  );
  return { ...clock, prefix, binDir };
}
