// The repository records the cluster's configuration and tokens over time, so that a restore gets those of its target
// time. Here, versions 1 to 3 date from 100, 200 and 300 ms, and a token exists from 120 to 400 ms.
import { assert, assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { ArchiveDamage, type Bytes, type ObjectStore } from "../../../pg/backup/archive/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { NamedToken } from "../../platform/tokens.ts";
import { readClusterPast, updateClusterRecords } from "./cluster_records.ts";
import { formatNote } from "../restore/summary.ts";
import { restoredClusterOf } from "../restore/restored_cluster.ts";

const assertWording = wordingOf(import.meta.url);

const SETTINGS = { synchronousMode: "quorum", maximumLagBytes: 1, failoverTimeoutMs: 1, kvQuotaBytes: 1 } as const;
const TRUST_RULE = { name: "open", rule: "host all all all trust" };

/** A store on top of `objects`, in which an empty object counts as damaged. */
function memoryStore(objects: Map<string, Bytes>): ObjectStore {
  return {
    create(key, bytes): Promise<"created" | "exists"> {
      if (objects.has(key)) return Promise.resolve("exists");
      objects.set(key, bytes);
      return Promise.resolve("created");
    },
    read: (key) =>
      objects.get(key)?.length === 0
        ? Promise.reject(new ArchiveDamage(`${key} is damaged`))
        : Promise.resolve(objects.get(key) ?? null),
    list: (folder) => Promise.resolve([...objects.keys()].map((key) => key.slice(folder.length + 1)).sort()),
    remove: (key) => Promise.resolve(void objects.delete(key)),
  };
}

function version(version: number, values: Partial<ConfigVersion>): ConfigVersion {
  return {
    version,
    atMs: 100 * version,
    parameters: {},
    hba: [],
    cluster: SETTINGS,
    author: "",
    comment: "",
    ...values,
  };
}

const CONFIGS = [
  version(1, { hba: [TRUST_RULE], parameters: { archive_command: "send --password=x" } }),
  version(2, { cluster: { ...SETTINGS, synchronousMode: "strict" } }),
  version(3, { parameters: { work_mem: "7MB" } }),
];
const TOKEN: NamedToken = { name: "ci", right: "read", prefix: "", hash: "1", createdAtMs: 120, expiresAtMs: null };

/** Writes the records for the cluster's state at `nowMs`. The oldest backup is from `neededFromMs`. */
function updateRecords(objects: Map<string, Bytes>, nowMs: number, neededFromMs = 0): Promise<void> {
  const state = {
    configs: CONFIGS.filter(({ atMs }) => atMs <= nowMs),
    tokens: nowMs >= TOKEN.createdAtMs && nowMs < 400 ? [TOKEN] : [],
    encrypts: false,
  };
  return updateClusterRecords(memoryStore(objects), () => Promise.resolve(state), { neededFromMs, nowMs });
}

/** Returns all records. The repository is unreachable while the token and the versions 2 and 3 are created. */
async function recordHistory(): Promise<Map<string, Bytes>> {
  const objects = new Map<string, Bytes>();
  for (const nowMs of [110, 350, 400]) await updateRecords(objects, nowMs);
  return objects;
}

/** The cluster that a restore to `atMs` creates. `flags` names the settings that were given on the command line. */
async function restoredAt(objects: Map<string, Bytes>, atMs: number, flags: string[] = []): Promise<
  ReturnType<typeof restoredClusterOf>
> {
  const past = await readClusterPast(memoryStore(objects), atMs);
  const local = { parameters: { work_mem: "1MB" }, hba: [TRUST_RULE], cluster: SETTINGS };
  return restoredClusterOf({ past, ofBackup: CONFIGS[0] ?? null, local, encrypts: false, backupTexts: {}, flags });
}

Deno.test("a restored cluster gets the pg_hba rules, synchronous mode and tokens of its target time", async (t) => {
  const objects = await recordHistory();
  const cases = [
    { atMs: 110, rules: 1, mode: "quorum", tokens: 0 },
    { atMs: 150, rules: 1, mode: "quorum", tokens: 1 },
    { atMs: 250, rules: 0, mode: "strict", tokens: 1 },
    { atMs: Infinity, rules: 0, mode: "quorum", tokens: 0 },
  ];

  for (const { atMs, rules, mode, tokens } of cases) {
    const { cluster, notes } = await restoredAt(objects, atMs);
    assertEquals([cluster.hba.length, cluster.cluster.synchronousMode, cluster.tokens.length], [rules, mode, tokens]);
    await assertWording(t, { restoredAt: String(atMs), notes: notes.map(formatNote) });
  }
});

Deno.test("flags override the recorded settings of a restored cluster", async () => {
  const objects = await recordHistory();

  const { cluster } = await restoredAt(objects, 350, ["postgresql.parameters.work_mem", "postgresql.hba.open"]);

  assertEquals([cluster.parameters, cluster.hba], [{ archive_mode: "off", work_mem: "1MB" }, [TRUST_RULE]]);
});

Deno.test("unencrypted records do not contain the password of an archive_command", async () => {
  const objects = await recordHistory();

  assert(!Buffer.concat([...objects.values()]).includes("password"));
});

Deno.test("a restored cluster does not inherit router.public_host, and a note says so", async () => {
  const objects = new Map<string, Bytes>();
  const shared = { "router.public_host": "db.example.com", "router.max_lag": "1MB" };
  const state = { configs: [version(1, { cluster: { ...SETTINGS, shared } })], tokens: [], encrypts: false };
  await updateClusterRecords(memoryStore(objects), () => Promise.resolve(state), { neededFromMs: 0, nowMs: 110 });

  const { cluster, notes } = await restoredAt(objects, Infinity);
  assertEquals(cluster.cluster.shared, { "router.max_lag": "1MB" });
  assert(notes.map(formatNote).join().includes("router.public_host=db.example.com"));
});

Deno.test("a single lost or damaged record does not affect a restore, and a lost one is rewritten", async () => {
  const intact = await recordHistory();
  for (const key of intact.keys()) {
    const [lost, damaged] = [new Map(intact), new Map([...intact, [key, new Uint8Array()]])];
    lost.delete(key);

    for (const atMs of [110, 150, 250, 350, Infinity]) {
      for (const objects of [lost, damaged]) {
        assertEquals(await restoredAt(objects, atMs), await restoredAt(intact, atMs));
      }
    }

    await updateRecords(lost, 500);
    assertEquals(lost, intact);
  }
});

Deno.test("a restore warns if both copies of a record are lost or damaged", async (t) => {
  for (const harm of ["lose one", "damage one", "lose all"]) {
    const objects = await recordHistory();
    // "-200." selects both copies of the record from 200 ms.
    for (const key of [...objects.keys()].filter((key) => harm === "lose all" || key.includes("-200."))) {
      if (harm === "damage one") objects.set(key, new Uint8Array());
      else objects.delete(key);
    }

    await assertWording(t, (await restoredAt(objects, 250)).notes.map(formatNote).join("\n"));
  }
});

Deno.test("records expire with the backups, and unreadable ones are rewritten", async (t) => {
  const objects = await recordHistory();

  await updateRecords(objects, 500, 250);
  assertEquals([objects.size, (await restoredAt(objects, 250)).cluster.cluster.synchronousMode], [6, "strict"]);
  for (const key of objects.keys()) objects.set(key, new Uint8Array());
  await updateRecords(objects, 600, 250);
  await assertWording(t, (await restoredAt(objects, Infinity)).notes.map(formatNote).join());
});
