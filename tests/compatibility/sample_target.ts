import { present } from "../../base/mod.ts";
import {
  backupKeys,
  type BaseBackup,
  createArchiveMetadata,
  createCatalogEntry,
  WalWriter,
} from "../../pg/backup/archive/mod.ts";
import { createManifest } from "../../pg/backup/postgres/manifest.ts";
import { encodePart } from "../../pg/backup/postgres/part.ts";
import { updateClusterRecords } from "../../server/backup/repository/cluster_records.ts";
import { saveKvSnapshot } from "../../server/backup/repository/kv_snapshot.ts";
import { accessRepository, createRepositoryMarker } from "../../server/backup/repository/repository.ts";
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
  using access = await accessRepository(directory, {} as NodeConfig["backup"], new AbortController().signal);
  await createRepositoryMarker(access, GOLDEN_CLUSTER);
  const archive = sampleArchive({ segmentBytes: SEGMENT_BYTES });
  const store = (await openAsWriter(directory, GOLDEN_KEYS)).archive(archive.id);
  const encrypted = (await openAsWriter(directory, GOLDEN_KEYS, true)).archive(archive.id);
  await createArchiveMetadata(store, archive);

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
    const extras = await saveKvSnapshot(into, backup.id, { revision: 9, count: 1, commands });
    await createCatalogEntry(into, archive, { ...backup, manifestDigest, extras });
  };
  await addBackup(sampleBackup(1), 0, "full".repeat(1000));
  await addBackup(sampleBackup(2, { parent: "1" }), 2000, "changed".repeat(100));

  // With one object in a folder, the first folder has a summary and the second has none.
  const empty = { ...archive, position: { timeline: 0, folder: "", lsn: 0, atMs: 0 } };
  const writer = new WalWriter(empty, 1);
  const [whole, partial] = [toBytes("some WAL".repeat(SEGMENT_BYTES / 8)), toBytes("more WAL".repeat(100))];
  await writer.upload(store, empty, { lsn: SEGMENT_BYTES, atMs: backupDay(3) }, () => Promise.resolve(whole));
  await writer.upload(
    encrypted,
    empty,
    { lsn: SEGMENT_BYTES + 800, atMs: backupDay(4) },
    () => Promise.resolve(partial),
  );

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
    { neededFromMs: 0, nowMs: present(archive.position, "a position").atMs },
  );
}
