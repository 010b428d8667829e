// Checks that the number of listing requests does not grow with the size of an archive. S3 returns 1,000 names per
// request, so listing all WAL objects would take 200 requests.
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
const OBJECTS_PER_DAY = Math.ceil(OBJECTS / 21);
/** The numbers of the WAL objects at which a new timeline begins. */
const FAILOVERS = [70_500, 140_900];
const NAMES_PER_REQUEST = 1000;
const MAX_REQUESTS = 20;
const KEYS = [generateBackupKey()];

/** Writes three weeks of WAL on three timelines, with daily backups in weekly chains. */
async function writeLargeArchive(store: ObjectStore): Promise<WalArchive> {
  let archive = sampleArchive({
    history: [{ timeline: 1, beginLsn: 0 }],
    position: { timeline: 0, folder: "", lsn: 0, atMs: 0 },
    backups: [],
  });
  let writer = new WalWriter(archive);
  for (let number = 0; number < OBJECTS; number++) {
    const [day, position] = [number / OBJECTS_PER_DAY, writer.positionIn(archive)];
    if (FAILOVERS.includes(number)) {
      const head = { timeline: position.timeline + 1, beginLsn: position.lsn, beganAtMs: backupDay(day) };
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

/** Encodes an object only when it is read, because most never are. */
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

Deno.test("with 200,000 WAL objects, a restore plan or a recovery needs at most 20 listing requests", async () => {
  const plain = createMemoryStore();
  const archive = await writeLargeArchive(storeOfArchive(plain, "a"));
  const { local: { config, machine } } = await idleNode();
  let requests = 0;
  const access: RepositoryAccess = {
    name: "memory",
    settings: config.backup,
    raw: encodedView(plain, (count) => requests += count),
    retry: null,
    workers: { storeFor: (own, _delegation) => own } as WorkerPool,
    [Symbol.dispose]: () => {},
  };

  /** Asserts the limit for the requests since the last call. */
  function assertFewRequests(what: string): void {
    assert(requests <= MAX_REQUESTS, `${what} needed ${requests} listing requests`);
    requests = 0;
  }

  // Each restore target, with the day of the backup that it must start from.
  const cases: [RestoreTarget, day: number][] = [[{ kind: "latest" }, 20]];
  for (const day of [0, 6, 7, 13, 14, 20]) {
    cases.push([{ kind: "time", atMs: backupDay(day + 0.9) }, day], [{ kind: "name", name: `day${day}` }, day]);
  }
  for (const [to, day] of cases) {
    const { plan } = await findRestorePlan(access, KEYS, {
      to,
      archive: null,
      from: null,
      oldKeys: false,
      unverified: false,
    });
    assertEquals([plan.backup.id, plan.chain.length], [String(day), day % 7 + 1]);
    assertFewRequests(`Planning by ${to.kind} on day ${day}`);
  }

  // A node that survived a disaster asks how far the archive reaches. It may not know the newest WAL folder.
  const cluster = { ...machine.get(CLUSTER), systemId: archive.systemId };
  for (const folder of [archive.position.folder, ""]) {
    const state = { ...NO_ARCHIVE, keys: KEYS, archive: { ...archive, position: { ...archive.position, folder } } };
    const survivor = { get: (part: StatePart) => part === CLUSTER ? cluster : state } as NodeMachine;
    for (let attempt = 0; attempt < 3; attempt++) {
      const { stretches, timeline } = await readReach(access, config, survivor);
      assertEquals([stretches.at(-1)?.endLsn, timeline], [OBJECTS * OBJECT_BYTES, 3]);
    }
    assertFewRequests(`Three checks by ${folder ? "a current" : "an outdated"} survivor`);
  }
});
