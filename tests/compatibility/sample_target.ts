import { present } from "../../base/mod.ts";
import {
  backupKeys,
  type BaseBackup,
  claimTimeline,
  createCatalogEntry,
  createJsonObject,
  IDENTITY_KEY,
  storedIdentityOf,
  walObjectKey,
} from "../../pg/archive/mod.ts";
import { createManifest, encodePart } from "../../pg/backup/manifest.ts";
import { updateClusterRecords } from "../../server/backup/cluster_records.ts";
import { saveKeySnapshot } from "../../server/backup/saved_keys.ts";
import { accessTarget, createTargetMarker } from "../../server/backup/target.ts";
import { encodeKvOperation } from "../../server/kv/operation.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { backupDay, sampleArchive, sampleBackup } from "../kits/pg/archive/archive_kit.ts";
import { openAsWriter } from "../kits/server/backup/writer_kit.ts";
import { GOLDEN_CLUSTER, GOLDEN_KEYS, toBytes } from "./golden.ts";
import { SAMPLE_KV_RECORD, sampleToken } from "./sample_commands.ts";

const SEGMENT_BYTES = 1 << 20;
const CONFIG = { parameters: { work_mem: "8MB" }, hba: [{ name: "app", rule: "host all app all scram-sha-256" }] };

/**
 * Writes an archive with the real encoders and made-up content: a full backup, an encrypted incremental one with keys,
 * a whole segment of WAL, a part of the next, and the cluster's configuration.
 */
export async function writeSampleTarget(directory: string): Promise<void> {
  using access = await accessTarget(directory, {} as NodeConfig["backup"], new AbortController().signal);
  await createTargetMarker(access, GOLDEN_CLUSTER);
  const archive = sampleArchive({ segmentBytes: SEGMENT_BYTES });
  const store = (await openAsWriter(directory, GOLDEN_KEYS)).archive(archive.id);
  const encrypted = (await openAsWriter(directory, GOLDEN_KEYS, true)).archive(archive.id);
  await createJsonObject(store, IDENTITY_KEY, storedIdentityOf(archive));
  await claimTimeline(store, archive);

  const addBackup = async (backup: BaseBackup, offset: number, text: string): Promise<void> => {
    const into = backup.parent === null ? store : encrypted;
    const buffer = toBytes(text.padEnd(text.length + 100));
    await into.create(
      backupKeys(backup.id).part(0),
      encodePart(buffer, text.length, [["base/a", offset, text.length]]),
    );
    const manifestDigest = await createManifest(into, backup.id, {
      directories: ["base"],
      tablespaces: [],
      files: [{ path: "base/a", bytes: 4000 }],
      major: 15,
      superuser: "postgres",
      hasChecksums: true,
      databases: {},
      databaseNames: {},
      config: CONFIG,
      label: `label of ${backup.id}`,
      parts: 1,
    });
    const commands = [encodeKvOperation({ type: "load", revision: 9, records: [SAMPLE_KV_RECORD] })];
    const extras = await saveKeySnapshot(into, backup.id, { revision: 9, count: 1, commands });
    await createCatalogEntry(into, archive, { ...backup, manifestDigest, extras });
  };
  await addBackup(sampleBackup(1), 0, "full".repeat(1000));
  await addBackup(sampleBackup(2, { parent: "1" }), 2000, "changed".repeat(100));

  const whole = { folder: "wal", timeline: 2, startLsn: 0, endLsn: SEGMENT_BYTES, atMs: backupDay(3) } as const;
  const tail = {
    ...whole,
    folder: "tail",
    startLsn: SEGMENT_BYTES,
    endLsn: SEGMENT_BYTES + 800,
    atMs: backupDay(4),
  } as const;
  await store.create(walObjectKey(whole), toBytes("some WAL".repeat(SEGMENT_BYTES / 8)));
  await encrypted.create(walObjectKey(tail), toBytes("more WAL".repeat(100)));

  const cluster = {
    synchronousMode: "strict",
    maximumLagBytes: 1000,
    failoverTimeoutMs: 5000,
    kvQuotaBytes: 1000,
  } as const;
  const config = { ...CONFIG, version: 1, cluster, author: "", comment: "", atMs: backupDay(0) };
  await updateClusterRecords(
    store,
    () => Promise.resolve({ configs: [config], tokens: [sampleToken("app", backupDay(0))], encrypts: true }),
    { history: archive.history, neededFromMs: 0, nowMs: present(archive.position, "a position").atMs },
  );
}
