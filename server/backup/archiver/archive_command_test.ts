// After a failover, the new primary hands PostgreSQL's archive_command the WAL that former primaries did not archive,
// by marking it `.ready`. These tests use a real pg_wal directory, and play the part of PostgreSQL's archiver.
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

const SEGMENT_BYTES = 16 * 1024 ** 2;
const CURRENT_SEGMENT = 42;
/** A primary on timeline 5. Timeline 3 forked in segment 38, and 5 in segment 40. Timeline 4 has no WAL. */
const INSTANCE: ServingInstance = {
  role: "primary",
  epoch: 3,
  systemId: "7",
  segmentBytes: SEGMENT_BYTES,
  history: [{ timeline: 2, beginLsn: 0 }, { timeline: 3, beginLsn: 38.5 * SEGMENT_BYTES }, {
    timeline: 5,
    beginLsn: 40.5 * SEGMENT_BYTES,
  }],
};
const wal = (timeline: number, segment: number): string => walSegmentName(timeline, segment, SEGMENT_BYTES);
const progressAt = (timeline: number, segment: number): CommandProgress => ({
  systemId: "7",
  timeline,
  lsn: segment * SEGMENT_BYTES,
});

interface FakeState {
  /** How far archive_command has got, according to the replicated state. */
  command: CommandProgress | null;
  mode: string;
  /** The segments that no member has. */
  readonly missing: Set<string>;
  readonly stats: { archived: number; failed: number; lastFailed: string };
  readonly clock: ManualClock;
}

interface Primary extends AsyncDisposable {
  readonly state: FakeState;
  path(name: string): string;
  /** Runs a round, and returns the files that are then ready. */
  round(): Promise<string[]>;
  markReady(...names: string[]): Promise<void>;
  archive(...names: string[]): Promise<void>;
  failToArchive(name: string): void;
}

async function memberIn(dataDir: string, state: FakeState): Promise<BackupMember> {
  const { local, sql } = await idleNode([`--postgresql-data-dir=${dataDir}`]);
  Object.assign(local, { clock: state.clock });
  const query = (): Promise<unknown[]> =>
    Promise.resolve([{
      ...state.stats,
      pid: null,
      mode: state.mode,
      lsn: formatLsn(CURRENT_SEGMENT * SEGMENT_BYTES + 8),
    }]);
  const postgres = { instance: { query } } as unknown as LocalPostgres;
  return Object.assign(new BackupMember(sql.context.ha, postgres), {
    roleIn: () => "primary",
    state: () => state,
    propose: ({ progress }: { progress: FakeState["command"] }) => Promise.resolve(state.command = progress),
  });
}

async function newPrimary(command: FakeState["command"]): Promise<Primary> {
  const root = await Deno.makeTempDir();
  const path = (name: string): string => join(root, "pg_wal", name);
  const status = (name: string): string => path(`archive_status/${name}`);
  await Deno.mkdir(status(""), { recursive: true });
  for (const number of [3, 4, 5]) {
    await Deno.writeTextFile(path(historyFileName(number)), "");
  }
  const stats = { archived: 0, failed: 0, lastFailed: "" };
  const state: FakeState = { command, mode: "on", missing: new Set(), stats, clock: manualClock() };
  const read: WalRangeReader["read"] = (instance, range) => {
    const name = walFileOf(instance, range);
    return Promise.resolve(state.missing.has(name) ? null : new TextEncoder().encode(name));
  };
  const archiveCommand = new ArchiveCommandFeeder(await memberIn(root, state), { read }, {
    limitBytes: 20 * SEGMENT_BYTES,
  });
  return {
    state,
    path,
    round: async () => {
      await archiveCommand.run(INSTANCE);
      return (await listNames(status(""))).flatMap((name) => /(.*)\.ready$/.exec(name)?.[1] ?? []).sort();
    },
    markReady: async (...names) => {
      for (const name of names) {
        await Deno.writeTextFile(status(`${name}.ready`), "");
      }
    },
    archive: async (...names) => {
      for (const name of names) {
        await Deno.rename(status(`${name}.ready`), status(`${name}.done`));
      }
      stats.archived += names.length;
    },
    failToArchive: (name) => {
      stats.failed += 1;
      stats.lastFailed = name;
    },
    [Symbol.asyncDispose]: () => Deno.remove(root, { recursive: true }),
  };
}

const SINCE_FORK = [historyFileName(3), wal(3, 38), wal(3, 39), historyFileName(4)];

for (
  const [title, command, expectedReady] of [
    ["the WAL that two former primaries did not archive", progressAt(2, 37), [wal(2, 37), ...SINCE_FORK]],
    ["all WAL since the fork, if the old timeline was archived beyond it", progressAt(2, 41), SINCE_FORK],
    ["nothing that is archived", progressAt(5, 41), []],
    ["nothing of another database", { ...progressAt(2, 37), systemId: "8" }, []],
    ["nothing from before archiving began", null, []],
  ] as const
) {
  Deno.test(`archive_command is handed ${title}`, async () => {
    await using primary = await newPrimary(command);
    assertEquals(await primary.round(), [...expectedReady]);

    await primary.archive(...expectedReady);
    assertEquals(await primary.round(), []);
    assertEquals(primary.state.command, progressAt(5, CURRENT_SEGMENT));
  });
}

Deno.test("the recorded progress stays at the oldest file that is not archived", async () => {
  await using primary = await newPrimary(progressAt(5, 38));
  await primary.markReady(wal(5, 41));
  await primary.round();

  assertEquals(await Deno.readTextFile(primary.path(wal(3, 38))), wal(3, 38));
  for (const [name, segment] of [[wal(3, 39), 38], [wal(3, 38), 41], [wal(5, 41), CURRENT_SEGMENT]] as const) {
    await primary.archive(name);
    await primary.round();
    assertEquals(primary.state.command, progressAt(5, segment));
  }
});

Deno.test("a long backlog is copied into pg_wal in batches", async () => {
  await using primary = await newPrimary(progressAt(5, 1));
  for (const count of [16, 16, 7, 0]) {
    await primary.round();
    const ready = await primary.round();
    assertEquals(ready.length, count);
    await primary.archive(...ready);
  }
});

Deno.test("a failing file is retried indefinitely while archive_command archives nothing", async () => {
  await using primary = await newPrimary(progressAt(5, 39));

  for (let minute = 0; minute < 10; minute++) {
    assertEquals(await primary.round(), [wal(3, 39)]);
    primary.failToArchive(wal(3, 39));
    assertEquals(await primary.round(), []);
    primary.state.clock.pass(60_000);
  }
  assertEquals(primary.state.command, progressAt(5, 39));
});

Deno.test("a failing file is skipped once archive_command keeps succeeding for others", async () => {
  await using primary = await newPrimary(progressAt(5, 39));
  for (const segment of [39, 39, 39, CURRENT_SEGMENT]) {
    assertEquals(await primary.round(), [wal(3, 39)]);
    primary.failToArchive(wal(3, 39));
    assertEquals(await primary.round(), []);
    assertEquals(primary.state.command, progressAt(5, segment));
    primary.state.stats.archived += 1;
  }
});

Deno.test("a file that a checkpoint removes with its .ready file is restored", async () => {
  await using primary = await newPrimary(progressAt(5, 39));
  await primary.round();
  await Deno.remove(primary.path(wal(3, 39)));
  await Deno.remove(primary.path(`archive_status/${wal(3, 39)}.ready`));

  assertEquals(await primary.round(), [wal(3, 39)]);
});

Deno.test("missing segments do not block others, and are skipped after five minutes", async () => {
  await using primary = await newPrimary(progressAt(5, 22));
  const { state } = primary;

  for (let number = 22; number < 38; number++) state.missing.add(wal(2, number));
  await primary.round();
  state.clock.pass(290_000);
  assertEquals(await primary.round(), [wal(3, 38), wal(3, 39)]);

  await primary.archive(wal(3, 38), wal(3, 39));
  assertEquals(state.command, progressAt(5, 22));

  state.clock.pass(10_000);
  await primary.round();
  assertEquals(state.command, progressAt(5, CURRENT_SEGMENT));
});

Deno.test("a late .ready file of a former timeline does not block archive_command", async () => {
  await using primary = await newPrimary(progressAt(5, 41));
  const partial = `${wal(2, 38)}.partial`;

  await primary.round();
  await primary.markReady(wal(2, 30), partial, wal(5, 41));
  assertEquals(await primary.round(), [partial, wal(5, 41)]);
  assertEquals(primary.state.command, progressAt(5, 41));

  primary.failToArchive(partial);
  assertEquals(await primary.round(), [wal(5, 41)]);
});

Deno.test("no progress is recorded unless archive_mode is on", async () => {
  for (const mode of ["off", "always"]) {
    await using primary = await newPrimary(progressAt(2, 37));
    primary.state.mode = mode;
    assertEquals([await primary.round(), primary.state.command], [[], null]);
  }
});

Deno.test("a refused segment stays ready if the backlog may not keep it", async () => {
  await using primary = await newPrimary(progressAt(5, 30));
  await primary.round();
  primary.failToArchive(wal(2, 30));

  assertEquals((await primary.round())[0], wal(2, 30));
});
