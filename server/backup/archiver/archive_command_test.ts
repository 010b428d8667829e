import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { formatLsn, listNames } from "../../../base/mod.ts";
import type { CommandProgress } from "../../../pg/backup/archive/mod.ts";
import { historyFileName, walSegmentName } from "../../../pg/instance/mod.ts";
import { type ManualClock, manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { walFileOf } from "../backlog/segment_files.ts";
import type { WalRangeReader } from "../backlog/wal_reader.ts";
import { BackupMember, type ServingInstance } from "../member.ts";
import { ArchiveCommandFeeder } from "./archive_command.ts";

const SEGMENT = 16 * 1024 ** 2;
const HEAD = 42;
/** Timeline 4 is a filler. */
const COPY: ServingInstance = {
  role: "primary",
  epoch: 3,
  systemId: "7",
  segmentBytes: SEGMENT,
  history: [{ timeline: 2, beginLsn: 0 }, { timeline: 3, beginLsn: 38.5 * SEGMENT }, {
    timeline: 5,
    beginLsn: 40.5 * SEGMENT,
  }],
};
const wal = (timeline: number, segment: number): string => walSegmentName(timeline, segment, SEGMENT);
const at = (timeline: number, segment: number): CommandProgress => ({
  systemId: "7",
  timeline,
  lsn: segment * SEGMENT,
});

interface World {
  command: CommandProgress | null;
  mode: string;
  /** The segments that no member has. */
  readonly missing: Set<string>;
  readonly stats: { archived: number; failed: number; lastFailed: string };
  readonly clock: ManualClock;
}

interface Primary extends AsyncDisposable {
  readonly world: World;
  path(name: string): string;
  /** Runs a round, and returns the files that are then ready. */
  round(): Promise<string[]>;
  mark(...names: string[]): Promise<void>;
  take(...names: string[]): Promise<void>;
  refuse(name: string): void;
}

async function memberIn(dataDir: string, world: World): Promise<BackupMember> {
  const { local, sql } = await idleNode([`--postgresql-data-dir=${dataDir}`]);
  Object.assign(local, { clock: world.clock });
  const query = (): Promise<unknown[]> =>
    Promise.resolve([{ ...world.stats, pid: null, mode: world.mode, lsn: formatLsn(HEAD * SEGMENT + 8) }]);
  const postgres = { instance: { query } } as unknown as LocalPostgres;
  return Object.assign(new BackupMember(sql.context.ha, postgres), {
    roleIn: () => "primary",
    state: () => world,
    propose: ({ progress }: { progress: World["command"] }) => Promise.resolve(world.command = progress),
  });
}

async function newPrimary(command: World["command"]): Promise<Primary> {
  const root = await Deno.makeTempDir();
  const path = (name: string): string => join(root, "pg_wal", name);
  const status = (name: string): string => path(`archive_status/${name}`);
  await Deno.mkdir(status(""), { recursive: true });
  for (const one of [3, 4, 5]) {
    await Deno.writeTextFile(path(historyFileName(one)), "");
  }
  const stats = { archived: 0, failed: 0, lastFailed: "" };
  const world: World = { command, mode: "on", missing: new Set(), stats, clock: manualClock() };
  const read: WalRangeReader["read"] = (copy, range) => {
    const name = walFileOf(copy, range);
    return Promise.resolve(world.missing.has(name) ? null : new TextEncoder().encode(name));
  };
  const archiveCommand = new ArchiveCommandFeeder(await memberIn(root, world), { read }, { limitBytes: 20 * SEGMENT });
  return {
    world,
    path,
    round: async () => {
      await archiveCommand.run(COPY);
      return (await listNames(status(""))).flatMap((name) => /(.*)\.ready$/.exec(name)?.[1] ?? []).sort();
    },
    mark: async (...names) => {
      for (const name of names) {
        await Deno.writeTextFile(status(`${name}.ready`), "");
      }
    },
    take: async (...names) => {
      for (const name of names) {
        await Deno.rename(status(`${name}.ready`), status(`${name}.done`));
      }
      stats.archived += names.length;
    },
    refuse: (name) => {
      stats.failed += 1;
      stats.lastFailed = name;
    },
    [Symbol.asyncDispose]: () => Deno.remove(root, { recursive: true }),
  };
}

const SINCE_FORK = [historyFileName(3), wal(3, 38), wal(3, 39), historyFileName(4)];

for (
  const [title, command, owed] of [
    ["what two former primaries left", at(2, 37), [wal(2, 37), ...SINCE_FORK]],
    ["all since the fork, if lost WAL was archived", at(2, 41), SINCE_FORK],
    ["nothing that is archived", at(5, 41), []],
    ["nothing of another database", { ...at(2, 37), systemId: "8" }, []],
    ["nothing from before archiving began", null, []],
  ] as const
) {
  Deno.test(`archive_command is handed ${title}`, async () => {
    await using primary = await newPrimary(command);
    assertEquals(await primary.round(), [...owed]);
    await primary.take(...owed);
    assertEquals(await primary.round(), []);
    assertEquals(primary.world.command, at(5, HEAD));
  });
}

Deno.test("the progress stays at the oldest file that the command lacks", async () => {
  await using primary = await newPrimary(at(5, 38));
  await primary.mark(wal(5, 41));
  await primary.round();
  assertEquals(await Deno.readTextFile(primary.path(wal(3, 38))), wal(3, 38));
  for (const [name, segment] of [[wal(3, 39), 38], [wal(3, 38), 41], [wal(5, 41), HEAD]] as const) {
    await primary.take(name);
    await primary.round();
    assertEquals(primary.world.command, at(5, segment));
  }
});

Deno.test("a long backlog is copied into pg_wal a part at a time", async () => {
  await using primary = await newPrimary(at(5, 1));
  for (const count of [16, 16, 7, 0]) {
    await primary.round();
    const ready = await primary.round();
    assertEquals(ready.length, count);
    await primary.take(...ready);
  }
});

Deno.test("a file is never given up while the command takes none", async () => {
  await using primary = await newPrimary(at(5, 39));
  for (let minute = 0; minute < 10; minute++) {
    assertEquals(await primary.round(), [wal(3, 39)]);
    primary.refuse(wal(3, 39));
    assertEquals(await primary.round(), []);
    primary.world.clock.pass(60_000);
  }
  assertEquals(primary.world.command, at(5, 39));
});

Deno.test("a file is given up when the command keeps taking only others", async () => {
  await using primary = await newPrimary(at(5, 39));
  for (const segment of [39, 39, 39, HEAD]) {
    assertEquals(await primary.round(), [wal(3, 39)]);
    primary.refuse(wal(3, 39));
    assertEquals(await primary.round(), []);
    assertEquals(primary.world.command, at(5, segment));
    primary.world.stats.archived += 1;
  }
});

Deno.test("a file that a checkpoint removes with its mark is handed on again", async () => {
  await using primary = await newPrimary(at(5, 39));
  await primary.round();
  await Deno.remove(primary.path(wal(3, 39)));
  await Deno.remove(primary.path(`archive_status/${wal(3, 39)}.ready`));
  assertEquals(await primary.round(), [wal(3, 39)]);
});

Deno.test("missing segments hold up no others, and are given up after five minutes", async () => {
  await using primary = await newPrimary(at(5, 22));
  const { world } = primary;
  for (let one = 22; one < 38; one++) world.missing.add(wal(2, one));
  await primary.round();
  world.clock.pass(290_000);
  assertEquals(await primary.round(), [wal(3, 38), wal(3, 39)]);
  await primary.take(wal(3, 38), wal(3, 39));
  assertEquals(world.command, at(5, 22));
  world.clock.pass(10_000);
  await primary.round();
  assertEquals(world.command, at(5, HEAD));
});

Deno.test("a late mark of a former timeline does not block the command", async () => {
  await using primary = await newPrimary(at(5, 41));
  const partial = `${wal(2, 38)}.partial`;
  await primary.round();
  await primary.mark(wal(2, 30), partial, wal(5, 41));
  assertEquals(await primary.round(), [partial, wal(5, 41)]);
  assertEquals(primary.world.command, at(5, 41));
  primary.refuse(partial);
  assertEquals(await primary.round(), [wal(5, 41)]);
});

Deno.test("nothing is kept unless archive_mode is on", async () => {
  for (const mode of ["off", "always"]) {
    await using primary = await newPrimary(at(2, 37));
    primary.world.mode = mode;
    assertEquals([await primary.round(), primary.world.command], [[], null]);
  }
});

Deno.test("a refused segment stays ready if the backlog may not keep it", async () => {
  await using primary = await newPrimary(at(5, 30));
  await primary.round();
  primary.refuse(wal(2, 30));
  assertEquals((await primary.round())[0], wal(2, 30));
});
