// After a failover, the new primary hands PostgreSQL's archive_command the WAL that former primaries did not archive,
// by marking it `.ready`. These tests use a real pg_wal directory, and play the part of PostgreSQL's archiver.
//
// `primary.round()` runs the `ArchiveCommandFeeder` once, and returns the files that are then marked as ready. The
// "progress" is the oldest segment that is not archived, which the primary records for its successor in the replicated
// state, as `state.command`. Segments that pg_wal lacks come from the "backlog", the WAL that members keep.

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
/** The segment that is being written. The progress is here when everything is archived. */
const CURRENT_SEGMENT = 42;
const CURRENT_TIMELINE = 5;
const BACKLOG_SEGMENTS = 20;
const MINUTE_MS = 60_000;
/** A primary on timeline 5. Timeline 3 forked in segment 38, and 5 in segment 40. Timeline 4 has no WAL. */
const INSTANCE: ServingInstance = {
  role: "primary",
  epoch: 3,
  systemId: "7",
  segmentBytes: SEGMENT_BYTES,
  history: [
    { timeline: 2, beginLsn: 0 },
    { timeline: 3, beginLsn: 38.5 * SEGMENT_BYTES },
    { timeline: 5, beginLsn: 40.5 * SEGMENT_BYTES },
  ],
};

function wal({ timeline, segment }: { timeline: number; segment: number }): string {
  return walSegmentName(timeline, segment, SEGMENT_BYTES);
}

/** The progress at a segment, as recorded by the primary of a timeline. */
function progressAt(segment: number, { timeline = CURRENT_TIMELINE } = {}): CommandProgress {
  return { systemId: INSTANCE.systemId, timeline, lsn: segment * SEGMENT_BYTES };
}

/**
 * What former primaries wrote after timeline 2. Segment 40 was completed on the current timeline, so PostgreSQL
 * archives it by itself. The history file of the skipped timeline 4 is needed, because recovery stops at a gap in the
 * numbers.
 */
const SINCE_FORK = [
  historyFileName(3),
  wal({ timeline: 3, segment: 38 }),
  wal({ timeline: 3, segment: 39 }),
  historyFileName(4),
];

const HANDOVERS = [
  {
    name: "the WAL that two former primaries did not archive",
    progress: progressAt(37, { timeline: 2 }),
    ready: [wal({ timeline: 2, segment: 37 }), ...SINCE_FORK],
  },
  {
    name: "all WAL since the fork, if the old timeline was archived beyond it",
    progress: progressAt(41, { timeline: 2 }),
    ready: SINCE_FORK,
  },
  // Segment 41 is already on the current timeline.
  { name: "nothing that is archived", progress: progressAt(41), ready: [] },
  { name: "nothing of another database", progress: { ...progressAt(37, { timeline: 2 }), systemId: "8" }, ready: [] },
  { name: "nothing from before archiving began", progress: null, ready: [] },
];

for (const { name, progress, ready } of HANDOVERS) {
  Deno.test(`to catch up, archive_command is handed ${name}`, async () => {
    await using primary = await newPrimary(progress);

    const handedOver = await primary.round();
    assertEquals(handedOver, ready);

    await primary.archive(...ready);
    const left = await primary.round();
    assertEquals(left, []);
    assertEquals(primary.state.command, progressAt(CURRENT_SEGMENT));
  });
}

Deno.test("a segment that pg_wal lacks is copied from the backlog", async () => {
  await using primary = await newPrimary(progressAt(38));

  await primary.round();

  // In the fake backlog, a segment's content is its name.
  const name = wal({ timeline: 3, segment: 38 });
  assertEquals(await Deno.readTextFile(primary.path(name)), name);
});

Deno.test("the recorded progress stays at the oldest file that is not archived", async () => {
  await using primary = await newPrimary(progressAt(38));
  // PostgreSQL marks segment 41 as ready, and the round adds 38 and 39.
  await primary.markReady(wal({ timeline: 5, segment: 41 }));
  await primary.round();

  await primary.archive(wal({ timeline: 3, segment: 39 }));
  await primary.round();
  assertEquals(primary.state.command, progressAt(38));

  await primary.archive(wal({ timeline: 3, segment: 38 }));
  await primary.round();
  assertEquals(primary.state.command, progressAt(41));

  await primary.archive(wal({ timeline: 5, segment: 41 }));
  await primary.round();
  assertEquals(primary.state.command, progressAt(CURRENT_SEGMENT));
});

Deno.test("at most 16 files are ready at a time", async () => {
  // Segments 1 to 39 are not archived.
  await using primary = await newPrimary(progressAt(1));
  const batchSizes: number[] = [];

  for (let batch = 0; batch < 4; batch++) {
    await primary.round();
    // A second round must not add to a full batch.
    const ready = await primary.round();
    batchSizes.push(ready.length);
    await primary.archive(...ready);
  }

  assertEquals(batchSizes, [16, 16, 39 - 2 * 16, 0]);
});

/** Lets archive_command fail on the only ready file, and asserts that it is withdrawn so as not to block others. */
async function failOnce(primary: Primary, name: string): Promise<void> {
  assertEquals(await primary.round(), [name]);
  primary.failToArchive(name);
  assertEquals(await primary.round(), []);
}

Deno.test("a failing file is retried every minute while archive_command archives nothing", async () => {
  await using primary = await newPrimary(progressAt(39));

  for (let minute = 0; minute < 10; minute++) {
    await failOnce(primary, wal({ timeline: 3, segment: 39 }));
    primary.state.clock.pass(MINUTE_MS);
  }

  assertEquals(primary.state.command, progressAt(39));
});

Deno.test("a failing file is skipped after three retries while archive_command archives others", async () => {
  await using primary = await newPrimary(progressAt(39));
  await failOnce(primary, wal({ timeline: 3, segment: 39 }));

  for (let retry = 1; retry <= 3; retry++) {
    assertEquals(primary.state.command, progressAt(39));
    primary.state.stats.archived += 1; // Another file is archived, which makes the retry due at once.
    await failOnce(primary, wal({ timeline: 3, segment: 39 }));
  }

  assertEquals(primary.state.command, progressAt(CURRENT_SEGMENT));
});

Deno.test("a failing segment stays ready if the backlog might drop it before a retry", async () => {
  // The backlog holds the 20 segments before 42, so 30 is in its older half. A .ready file keeps it in pg_wal.
  await using primary = await newPrimary(progressAt(30));
  await primary.round();

  primary.failToArchive(wal({ timeline: 2, segment: 30 }));
  const [oldestReady] = await primary.round();

  assertEquals(oldestReady, wal({ timeline: 2, segment: 30 }));
});

Deno.test("a file that a checkpoint removes with its .ready file is restored", async () => {
  await using primary = await newPrimary(progressAt(39));
  await primary.round();

  await Deno.remove(primary.path(wal({ timeline: 3, segment: 39 })));
  await Deno.remove(primary.path(`archive_status/${wal({ timeline: 3, segment: 39 })}.ready`));
  const ready = await primary.round();

  assertEquals(ready, [wal({ timeline: 3, segment: 39 })]);
});

Deno.test("segments that no member has", async (t) => {
  // The steps share a primary, and run in order. The 16 missing segments would fill a whole batch.
  await using primary = await newPrimary(progressAt(22));
  const { state } = primary;
  for (let segment = 22; segment < 38; segment++) state.missing.add(wal({ timeline: 2, segment }));
  await primary.round();
  // Longer than the 5 s between searches for a missing segment.
  const remainingMs = 10_000;
  state.clock.pass(5 * MINUTE_MS - remainingMs);

  await t.step("do not block later ones", async () => {
    const ready = await primary.round();

    assertEquals(ready, [wal({ timeline: 3, segment: 38 }), wal({ timeline: 3, segment: 39 })]);
  });

  await t.step("hold the progress back for five minutes", async () => {
    await primary.archive(wal({ timeline: 3, segment: 38 }), wal({ timeline: 3, segment: 39 }));

    assertEquals(state.command, progressAt(22));
  });

  await t.step("are skipped after that", async () => {
    state.clock.pass(remainingMs);
    await primary.round();

    assertEquals(state.command, progressAt(CURRENT_SEGMENT));
  });
});

Deno.test("a stray .ready file of a former timeline is dismissed", async () => {
  await using primary = await newPrimary(progressAt(41));
  await primary.round();
  // The progress shows that segment 30 is archived. Its .ready file could have been copied by pg_rewind.
  const stray = wal({ timeline: 2, segment: 30 });
  const current = wal({ timeline: 5, segment: 41 });

  await primary.markReady(stray, current);
  const ready = await primary.round();

  assertEquals(ready, [current]);
  assertEquals(primary.state.command, progressAt(41));
});

Deno.test("a .partial file of a former timeline gets a single attempt", async () => {
  await using primary = await newPrimary(progressAt(41));
  const partial = `${wal({ timeline: 2, segment: 38 })}.partial`;
  const current = wal({ timeline: 5, segment: 41 });
  await primary.round();
  await primary.markReady(partial, current);
  assertEquals(await primary.round(), [partial, current]);
  assertEquals(primary.state.command, progressAt(41));

  primary.failToArchive(partial);
  const ready = await primary.round();

  assertEquals(ready, [current]);
});

// With "always", each standby archives on its own.
for (const mode of ["off", "always"]) {
  Deno.test(`nothing is handed over or tracked with archive_mode = ${mode}`, async () => {
    await using primary = await newPrimary(progressAt(37, { timeline: 2 }));
    primary.state.mode = mode;

    const ready = await primary.round();

    assertEquals(ready, []);
    assertEquals(primary.state.command, null);
  });
}

interface FakeState {
  /** The recorded progress of archive_command. */
  command: CommandProgress | null;
  /** PostgreSQL's archive_mode. */
  mode: string;
  /** The segments that no member has. */
  readonly missing: Set<string>;
  /** The row of pg_stat_archiver. */
  readonly stats: { archived: number; failed: number; lastFailed: string };
  readonly clock: ManualClock;
}

interface Primary extends AsyncDisposable {
  readonly state: FakeState;
  /** The path of a file in pg_wal. */
  path(name: string): string;
  /** Runs a round, and returns the files that are then ready. */
  round(): Promise<string[]>;
  markReady(...names: string[]): Promise<void>;
  archive(...names: string[]): Promise<void>;
  failToArchive(name: string): void;
}

/** A primary whose PostgreSQL and replicated state are backed by `state`. One row answers all of its queries. */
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

/** A newly promoted primary that finds this progress recorded. In the backlog, a segment's content is its name. */
async function newPrimary(command: FakeState["command"]): Promise<Primary> {
  const root = await Deno.makeTempDir();
  const path = (name: string): string => join(root, "pg_wal", name);
  const status = (name: string): string => path(`archive_status/${name}`);
  await Deno.mkdir(status(""), { recursive: true });
  for (const timeline of [3, 4, 5]) {
    await Deno.writeTextFile(path(historyFileName(timeline)), "");
  }
  const stats = { archived: 0, failed: 0, lastFailed: "" };
  const state: FakeState = { command, mode: "on", missing: new Set(), stats, clock: manualClock() };
  const read: WalRangeReader["read"] = (instance, range) => {
    const name = walFileOf(instance, range);
    return Promise.resolve(state.missing.has(name) ? null : new TextEncoder().encode(name));
  };
  const archiveCommand = new ArchiveCommandFeeder(
    await memberIn(root, state),
    { read },
    { limitBytes: BACKLOG_SEGMENTS * SEGMENT_BYTES },
  );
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
