// The backup repository records the cluster's configuration and API tokens over time, so that a restore gets those of
// its target time. Each record is stored twice. A restore tells the user what it did in notes.
//
// `recordHistory()` records `CONFIGS` and `TOKEN`, and `restoredAt()` restores them on a node with `LOCAL_SETTINGS`.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { Buffer } from "node:buffer";
import { ArchiveDamage, type Bytes, type ObjectStore } from "../../../pg/backup/archive/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { NamedToken } from "../../platform/tokens.ts";
import { readClusterPast, updateClusterRecords } from "./cluster_records.ts";
import { formatNote } from "../restore/summary.ts";
import { restoredClusterOf } from "../restore/restored_cluster.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const SETTINGS = { synchronousMode: "quorum", maximumLagBytes: 1, failoverTimeoutMs: 1, kvQuotaBytes: 1 } as const;
const TRUST_RULE = { name: "open", rule: "host all all all trust" };
/** The target time of a restore of the latest state. */
const LATEST = Infinity;
const TIMES_OF_EVERY_STATE = [110, 150, 250, 350, LATEST];
const DAMAGED = new Uint8Array();

const CONFIGS = [
  config({ version: 1, atMs: 100, hba: [TRUST_RULE], parameters: { archive_command: "send --password=x" } }),
  config({ version: 2, atMs: 200, cluster: { ...SETTINGS, synchronousMode: "strict" } }),
  config({ version: 3, atMs: 300, parameters: { work_mem: "7MB" } }),
];
const TOKEN: NamedToken = { name: "ci", right: "read", prefix: "", hash: "1", createdAtMs: 120, expiresAtMs: null };
const TOKEN_REVOKED_AT_MS = 400;
const LOCAL_SETTINGS = { parameters: { work_mem: "1MB" }, hba: [TRUST_RULE], cluster: SETTINGS };

const RESTORES = [
  {
    name: "before the token existed has no token",
    atMs: 110,
    expected: { hba: [TRUST_RULE], mode: "quorum", tokenCount: 0 },
  },
  {
    name: "after the token was created has it",
    atMs: 150,
    expected: { hba: [TRUST_RULE], mode: "quorum", tokenCount: 1 },
  },
  {
    name: "of configuration 2 has that configuration",
    atMs: 250,
    expected: { hba: [], mode: "strict", tokenCount: 1 },
  },
  {
    name: "after the token was revoked has no token",
    atMs: LATEST,
    expected: { hba: [], mode: "quorum", tokenCount: 0 },
  },
];

for (const { name, atMs, expected } of RESTORES) {
  Deno.test(`a cluster restored to a time ${name}`, async (t) => {
    const objects = await recordHistory();

    const { cluster, notes } = await restoredAt(objects, atMs);

    assertEquals(cluster.hba, expected.hba);
    assertEquals(cluster.cluster.synchronousMode, expected.mode);
    assertEquals(cluster.tokens.length, expected.tokenCount);
    await assertWording(t, { restoredAt: String(atMs), notes: notes.map(formatNote) });
  });
}

Deno.test("flags override the recorded settings of a restored cluster", async () => {
  const objects = await recordHistory();

  // Configuration 3 has work_mem = 7MB, and no pg_hba rule.
  const { cluster } = await restoredAt(objects, 350, ["postgresql.parameters.work_mem", "postgresql.hba.open"]);

  // A restored cluster must not write to the archive of its original, so archive_mode is off.
  assertEquals(cluster.parameters, { archive_mode: "off", work_mem: LOCAL_SETTINGS.parameters.work_mem });
  assertEquals(cluster.hba, LOCAL_SETTINGS.hba);
});

Deno.test("unencrypted records do not contain the password of an archive_command", async () => {
  const objects = await recordHistory();

  // Configuration 1 has "--password=x".
  assert(!Buffer.concat([...objects.values()]).includes("password"));
});

Deno.test("a restored cluster does not inherit router.public_host, and a note says so", async () => {
  const objects = new Map<string, Bytes>();
  const shared = { "router.public_host": "db.example.com", "router.max_lag": "1MB" };
  const state = {
    configs: [config({ version: 1, atMs: 100, cluster: { ...SETTINGS, shared } })],
    tokens: [],
    encrypts: false,
  };
  await updateClusterRecords(memoryStore(objects), () => Promise.resolve(state), { neededFromMs: 0, nowMs: 110 });

  const { cluster, notes } = await restoredAt(objects, LATEST);

  assertEquals(cluster.cluster.shared, { "router.max_lag": "1MB" });
  assertStringIncludes(notes.map(formatNote).join(), "router.public_host=db.example.com");
});

const HARMS = [
  { harm: "lost", harmed: without, warning: /^Warning: A configuration .* is missing from the archive/ },
  { harm: "damaged", harmed: withDamaged, warning: /^Warning: \S+ is damaged/ },
];

for (const { harm, harmed, warning } of HARMS) {
  Deno.test(`a restore is not affected by any single ${harm} copy of a record`, async () => {
    const intact = await recordHistory();

    for (const key of intact.keys()) {
      for (const atMs of TIMES_OF_EVERY_STATE) {
        assertEquals(await restoredAt(harmed(intact, [key]), atMs), await restoredAt(intact, atMs), key);
      }
    }
  });

  Deno.test(`a restore warns if both copies of a record are ${harm}`, async (t) => {
    const intact = await recordHistory();

    const notes = await notesAt(harmed(intact, keysOfConfig2(intact)), 250);

    assertMatch(notes, warning);
    await assertWording(t, notes);
  });
}

Deno.test("a restore warns if all records are lost", async (t) => {
  const notes = await notesAt(new Map(), 250);

  assertStringIncludes(notes, "Warning: The cluster configuration for that time is missing");
  await assertWording(t, notes);
});

Deno.test("a lost copy of a record is rewritten", async () => {
  const intact = await recordHistory();
  for (const key of intact.keys()) {
    const objects = without(intact, [key]);

    await updateRecords(objects, { nowMs: 500 });

    assertEquals(objects, intact);
  }
});

Deno.test("records are removed once the oldest backup does not need them", async () => {
  const objects = await recordHistory();

  await updateRecords(objects, { nowMs: 500, neededFromMs: 250 });

  assertEquals(objects.size, 2 * 3, "two copies each of configuration 2, configuration 3 and the revocation");
  const { cluster } = await restoredAt(objects, 250);
  assertEquals(cluster.cluster.synchronousMode, "strict");
});

Deno.test("the current state is recorded again if all records are damaged", async (t) => {
  const intact = await recordHistory();
  await updateRecords(intact, { nowMs: 500, neededFromMs: 250 });
  const objects = withDamaged(intact, [...intact.keys()]);

  await updateRecords(objects, { nowMs: 600, neededFromMs: 250 });

  const notes = await notesAt(objects, LATEST);
  assertMatch(notes, /^Restored version 3 of the configuration/);
  await assertWording(t, notes);
});

/** A store on top of `objects`, in which `DAMAGED` fails to be read. */
function memoryStore(objects: Map<string, Bytes>): ObjectStore {
  return {
    create(key, bytes): Promise<"created" | "exists"> {
      if (objects.has(key)) return Promise.resolve("exists");
      objects.set(key, bytes);
      return Promise.resolve("created");
    },
    read: (key) =>
      objects.get(key) === DAMAGED
        ? Promise.reject(new ArchiveDamage(`${key} is damaged`))
        : Promise.resolve(objects.get(key) ?? null),
    list: (folder) => Promise.resolve([...objects.keys()].map((key) => key.slice(folder.length + 1)).sort()),
    remove: (key) => Promise.resolve(void objects.delete(key)),
  };
}

function config(values: Pick<ConfigVersion, "version" | "atMs"> & Partial<ConfigVersion>): ConfigVersion {
  return { parameters: {}, hba: [], cluster: SETTINGS, author: "", comment: "", ...values };
}

/** Writes the records for the cluster's state at `nowMs`. The oldest backup is from `neededFromMs`. */
function updateRecords(
  objects: Map<string, Bytes>,
  { nowMs, neededFromMs = 0 }: { nowMs: number; neededFromMs?: number },
): Promise<void> {
  const state = {
    configs: CONFIGS.filter(({ atMs }) => atMs <= nowMs),
    tokens: nowMs >= TOKEN.createdAtMs && nowMs < TOKEN_REVOKED_AT_MS ? [TOKEN] : [],
    encrypts: false,
  };
  return updateClusterRecords(memoryStore(objects), () => Promise.resolve(state), { neededFromMs, nowMs });
}

/** Returns all records. The update at 350 ms has to catch up on the token and on the versions 2 and 3. */
async function recordHistory(): Promise<Map<string, Bytes>> {
  const objects = new Map<string, Bytes>();
  for (const nowMs of [110, 350, 400]) await updateRecords(objects, { nowMs });
  return objects;
}

/** The cluster that a restore to `atMs` creates. `flags` names the settings that were given on the command line. */
async function restoredAt(objects: Map<string, Bytes>, atMs: number, flags: string[] = []): Promise<
  ReturnType<typeof restoredClusterOf>
> {
  const past = await readClusterPast(memoryStore(objects), atMs);
  const ofBackup = CONFIGS[0] ?? null;
  return restoredClusterOf({ past, ofBackup, local: LOCAL_SETTINGS, encrypts: false, backupTexts: {}, flags });
}

function without(objects: Map<string, Bytes>, keys: string[]): Map<string, Bytes> {
  return new Map([...objects].filter(([key]) => !keys.includes(key)));
}

function withDamaged(objects: Map<string, Bytes>, keys: string[]): Map<string, Bytes> {
  return new Map([...objects].map(([key, bytes]) => [key, keys.includes(key) ? DAMAGED : bytes]));
}

/** The keys of both copies of the record of configuration 2, which contain its time. */
function keysOfConfig2(objects: Map<string, Bytes>): string[] {
  return [...objects.keys()].filter((key) => key.includes("-200."));
}

async function notesAt(objects: Map<string, Bytes>, atMs: number): Promise<string> {
  const { notes } = await restoredAt(objects, atMs);
  return notes.map(formatNote).join("\n");
}
