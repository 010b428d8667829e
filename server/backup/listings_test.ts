// Checks that the number of listing requests does not grow with the size of an archive. S3 returns 1,000 names per
// request, so listing all 200,000 WAL objects would take 200 requests.
//
// The archive covers the days 0 to 20. The backup of day N has the ID "N" and the name "dayN". It is a full backup on
// the days 0, 7 and 14, and otherwise builds on that of the day before. WAL objects are grouped in folders, so that a
// reader need not list them all.

import { assert, assertEquals } from "@std/assert";
import {
  NO_ARCHIVE,
  type ObjectStore,
  type RestoreTarget,
  storeOfArchive,
  type WalArchive,
  WalWriter,
} from "../../pg/backup/archive/mod.ts";
import { addSampleBackup, backupDay, sampleArchive, sampleBackup } from "../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../tests/kits/pg/archive/memory_store.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeMachine, StatePart } from "../platform/state/machine.ts";
import { generateBackupKey } from "./key_files.ts";
import { withEncoding } from "./repository/encoding.ts";
import { Envelopes } from "./repository/envelope.ts";
import type { RepositoryAccess } from "./repository/repository.ts";
import type { WorkerPool } from "./repository/worker_pool.ts";
import { findRestorePlan } from "./restore/find_plan.ts";
import { readReach } from "./restore/reach.ts";

const OBJECTS = 200_000;
const OBJECT_BYTES = 64;
const DAYS = 21;
const OBJECTS_PER_DAY = Math.ceil(OBJECTS / DAYS);
/** The arbitrary numbers of the WAL objects at which a new timeline begins. */
const FAILOVERS = [70_500, 140_900];
const NAMES_PER_REQUEST = 1000;
/** A tenth of what listing all WAL would take. */
const MAX_REQUESTS = OBJECTS / NAMES_PER_REQUEST / 10;
const KEYS = [generateBackupKey()];

Deno.test("a large archive is read with few listing requests", async (t) => {
  // The steps share the archive, which is slow to write, and do not change it.
  const plain = createMemoryStore();
  const archive = await writeLargeArchive(storeOfArchive(plain, "a"));
  const { local: { config, machine } } = await idleNode();

  async function assertCheapPlan(to: RestoreTarget, { backupOfDay }: { backupOfDay: number }): Promise<void> {
    const { access, requests } = countingAccess(plain, config.backup);

    const { plan } = await findRestorePlan(access, KEYS, {
      to,
      archive: null,
      from: null,
      oldKeys: false,
      unverified: false,
    });

    assertEquals(plan.backup.id, String(backupOfDay));
    assertEquals(plan.chain.length, backupOfDay % 7 + 1, "the backups since the last full one");
    assert(requests() <= MAX_REQUESTS, `${requests()} requests`);
  }

  /** Asks three times how far the archive reaches, as a node does that has survived the loss of its cluster. */
  async function assertCheapReach({ knownWalFolder }: { knownWalFolder: string }): Promise<void> {
    const { access, requests } = countingAccess(plain, config.backup);
    const cluster = { ...machine.get(CLUSTER), systemId: archive.systemId };
    const position = { ...archive.position, folder: knownWalFolder };
    const backups = { ...NO_ARCHIVE, keys: KEYS, archive: { ...archive, position } };
    const survivor = { get: (part: StatePart) => part === CLUSTER ? cluster : backups } as NodeMachine;

    for (let attempt = 0; attempt < 3; attempt++) {
      const { stretches, timeline } = await readReach(access, config, survivor);

      // A stretch is a range of WAL without gaps.
      assertEquals(stretches.at(-1)?.endLsn, OBJECTS * OBJECT_BYTES);
      assertEquals(timeline, 1 + FAILOVERS.length);
    }
    assert(requests() <= MAX_REQUESTS, `${requests()} requests`);
  }

  await t.step("to plan a restore of the latest state", () => assertCheapPlan({ kind: "latest" }, { backupOfDay: 20 }));

  const firstAndLastDaysOfWeeks = [0, 6, 7, 13, 14, 20];
  for (const day of firstAndLastDaysOfWeeks) {
    await t.step(
      `to plan a restore to a time late on day ${day}`,
      () => assertCheapPlan({ kind: "time", atMs: backupDay(day + 0.9) }, { backupOfDay: day }),
    );

    await t.step(
      `to plan a restore of the backup named day${day}`,
      () => assertCheapPlan({ kind: "name", name: `day${day}` }, { backupOfDay: day }),
    );
  }

  await t.step(
    "to find its end, knowing the newest WAL folder",
    () => assertCheapReach({ knownWalFolder: archive.position.folder }),
  );

  await t.step("to find its end, knowing no WAL folder", () => assertCheapReach({ knownWalFolder: "" }));
});

/** Writes three weeks of WAL on three timelines, with daily backups in weekly chains. */
async function writeLargeArchive(store: ObjectStore): Promise<WalArchive> {
  let archive = sampleArchive({
    history: [{ timeline: 1, beginLsn: 0 }],
    position: { timeline: 0, folder: "", lsn: 0, atMs: 0 },
    backups: [],
  });
  let writer = new WalWriter(archive);
  for (let number = 0; number < OBJECTS; number++) {
    const day = number / OBJECTS_PER_DAY;
    const position = writer.positionIn(archive);
    if (FAILOVERS.includes(number)) {
      const head = { timeline: position.timeline + 1, beginLsn: position.lsn, beganAtMs: backupDay(day) };
      // Each new primary takes over the right to write to the archive, under the next number.
      const claim = { number: archive.claim.number + 1, nonce: "" };
      archive = { ...archive, position, claim, history: [...archive.history, head] };
      writer = new WalWriter(archive);
    }

    const flushed = { lsn: position.lsn + OBJECT_BYTES, atMs: backupDay(day) };
    await writer.upload(
      store,
      archive,
      flushed,
      (range) => Promise.resolve(new Uint8Array(range.endLsn - range.startLsn)),
    );

    if (!Number.isInteger(day)) continue;
    await addSampleBackup(
      store,
      archive,
      sampleBackup(day, {
        name: `day${day}`,
        parent: day % 7 === 0 ? null : String(day - 1),
        timeline: archive.history.length,
        startLsn: position.lsn,
        endLsn: flushed.lsn,
        walFolder: position.folder,
      }),
    );
  }
  return { ...archive, position: writer.positionIn(archive) };
}

/** Signs an object as a real repository would, but only when it is read, because most never are. */
function encodedView(plain: ObjectStore, onListing: (requests: number) => void): ObjectStore {
  const raw = createMemoryStore();
  const envelopes = new Envelopes(() => ({ keys: KEYS, encrypts: false, waivers: null }));
  const encoder = withEncoding(raw, { compress: false, envelopes });
  return {
    ...raw,
    async read(key): ReturnType<ObjectStore["read"]> {
      const bytes = await plain.read(key);
      if (bytes) await encoder.create(key, bytes);
      return (await raw.read(key))?.slice() ?? null;
    },
    async list(folder): Promise<string[]> {
      const names = await plain.list(folder);
      onListing(Math.max(1, Math.ceil(names.length / NAMES_PER_REQUEST)));
      return names;
    },
  };
}

/** Returns access to a repository, and a function that counts the listing requests made through it. */
function countingAccess(
  plain: ObjectStore,
  settings: RepositoryAccess["settings"],
): { access: RepositoryAccess; requests: () => number } {
  let requests = 0;
  const access: RepositoryAccess = {
    name: "memory",
    settings,
    raw: encodedView(plain, (count) => requests += count),
    retry: null,
    // Everything runs in this process.
    workers: { storeFor: (own, _delegation) => own } as WorkerPool,
    [Symbol.dispose]: () => {},
  };
  return { access, requests: () => requests };
}
