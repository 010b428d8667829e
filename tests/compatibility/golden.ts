/**
 * The golden files of a feature level, and what a build makes of them.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createHash, type Hash } from "node:crypto";
import { dirname, join, relative } from "node:path";
import { constants, zstdCompressSync, zstdDecompressSync } from "node:zlib";
import { readArchiveContent } from "../../pg/backup/archive/mod.ts";
import { readPlannedManifest, readStockWalFile, unpackBackup } from "../../pg/backup/postgres/mod.ts";
import type { Binaries } from "../../pg/instance/mod.ts";
import { createFileLogStore } from "../../raft/log/mod.ts";
import { startSingleMemberCluster } from "../../raft/mod.ts";
import { parseBackupKeys } from "../../server/backup/key_files.ts";
import { readClusterPast } from "../../server/backup/repository/cluster_records.ts";
import { readKvSnapshot } from "../../server/backup/repository/kv_snapshot.ts";
import { accessRepository } from "../../server/backup/repository/repository.ts";
import { findRestorePlan } from "../../server/backup/restore/find_plan.ts";
import { STATE_PARTS } from "../../server/node.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { NodeMachine } from "../../server/platform/state/machine.ts";

export const GOLDEN_ROOT = import.meta.dirname ?? "";
export const GOLDEN_CLUSTER = "shop";
export const GOLDEN_KEYS = parseBackupKeys("0123456789abcdef".repeat(4), "the golden key");
const SNAPSHOT_EVERY = 5;

/** Bytes as a text with one character for each, which compresses better than base64. */
type ByteText = string;
/** By their paths. Zeros follow the text up to the size, as in a preallocated segment of the log. */
export type Files = Readonly<Record<string, { readonly text: ByteText; readonly size: number }>>;

/** What the build of a level has written. */
export interface GoldenFiles {
  /** Logs of operations, each for an empty state. */
  readonly logs: readonly (readonly ByteText[])[];
  /** A node's Raft directory: a snapshot, and the entries after it. */
  readonly raft: Files;
  /** A backup target. */
  readonly target: Files;
}

export interface GoldenHashes {
  readonly logs: readonly string[];
  readonly raft: string;
  readonly target: string;
}

export function toText(bytes: Uint8Array): ByteText {
  return Buffer.from(bytes).toString("latin1");
}

export function toBytes(text: ByteText): Uint8Array<ArrayBuffer> {
  return new Uint8Array(Buffer.from(text, "latin1"));
}

export async function readGolden(level: number): Promise<{ files: GoldenFiles; hashes: GoldenHashes }> {
  const path = join(GOLDEN_ROOT, `level_${level}`);
  return {
    files: JSON.parse(zstdDecompressSync(await Deno.readFile(`${path}.json.zst`)).toString()),
    hashes: JSON.parse(await Deno.readTextFile(`${path}_hashes.json`)),
  };
}

export async function writeGolden(level: number, files: GoldenFiles): Promise<void> {
  const path = join(GOLDEN_ROOT, `level_${level}`);
  const hashes: GoldenHashes = {
    logs: files.logs.map(hashOfLog),
    raft: await withFiles(files.raft, (directory) => hashOfRaftDirectory(directory, 1, GOLDEN_CLUSTER)),
    target: await withFiles(files.target, hashOfTarget),
  };
  const params = { [constants.ZSTD_c_compressionLevel]: 19 };
  await Deno.writeFile(`${path}.json.zst`, zstdCompressSync(JSON.stringify(files), { params }));
  await Deno.writeTextFile(`${path}_hashes.json`, `${JSON.stringify(hashes, null, 2)}\n`);
}

export async function readFiles(root: string, directory = root): Promise<Files> {
  const files: Record<string, Files[string]> = {};
  const entries = await Array.fromAsync(Deno.readDir(directory));
  for (const { name, isDirectory } of entries.toSorted((a, b) => a.name < b.name ? -1 : 1)) {
    const path = join(directory, name);
    if (isDirectory) {
      Object.assign(files, await readFiles(root, path));
      continue;
    }
    const bytes = await Deno.readFile(path);
    files[relative(root, path)] = {
      text: toText(bytes.subarray(0, 1 + bytes.findLastIndex(Boolean))),
      size: bytes.length,
    };
  }
  return files;
}

/** Runs a function on a temporary directory with these files. */
export async function withFiles<T>(files: Files, run: (directory: string) => Promise<T>): Promise<T> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-golden-" });
  try {
    for (const [name, { text, size }] of Object.entries(files)) {
      await Deno.mkdir(dirname(join(directory, name)), { recursive: true });
      await Deno.writeFile(join(directory, name), toBytes(text));
      await Deno.truncate(join(directory, name), size);
    }
    return await run(directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

function addState(hash: Hash, machine: NodeMachine): Hash {
  for (const piece of machine.createSnapshot(0)) hash.update(piece);
  return hash;
}

/** Covers every result, and the states on the way. The replay goes on from snapshots, as a node that restarts does. */
export function hashOfLog(log: readonly ByteText[]): string {
  const hash = createHash("sha256");
  let machine = new NodeMachine(STATE_PARTS);
  for (const [at, text] of log.entries()) {
    hash.update(machine.applyOperation({ kind: "custom", data: toBytes(text) }, at + 1, 1));
    if (at % SNAPSHOT_EVERY !== 0) continue;
    const pieces = [...machine.createSnapshot(at + 1)];
    machine = new NodeMachine(STATE_PARTS);
    const restore = machine.restoreFromSnapshot(at + 1);
    for (const piece of pieces) {
      hash.update(piece);
      restore.piece(piece);
    }
    restore.done();
  }
  return addState(hash, machine).digest("hex");
}

/** The hash of the state that a stopped node's snapshot and log give. */
export async function hashOfRaftDirectory(directory: string, id: number, clusterId: string): Promise<string> {
  const stateMachine = new NodeMachine(STATE_PARTS);
  const store = createFileLogStore(directory);
  const group = await startSingleMemberCluster({ id, cluster: { clusterId }, stateMachine, store });
  try {
    return await group.raft.read(() => addState(createHash("sha256"), stateMachine).digest("hex"));
  } finally {
    await group.close();
  }
}

/** The hash of all that a restore takes from a target: the files, the WAL, the keys and the configuration. */
export async function hashOfTarget(directory: string): Promise<string> {
  const { signal } = new AbortController();
  using access = await accessRepository(directory, {} as NodeConfig["backup"], signal);
  const choice = { to: { kind: "latest" }, archive: null, from: null, oldKeys: false, unverified: false } as const;
  const { plan } = await findRestorePlan(access, GOLDEN_KEYS, choice);
  const manifest = await readPlannedManifest(plan);
  const files = await withFiles({}, async (dataDir) => {
    const binaries = { major: manifest.major } as Binaries;
    await unpackBackup(plan, manifest, { binaries, dataDir, purpose: "node", signal, onProgress: () => {} });
    return await readFiles(dataDir);
  });
  const content = await readArchiveContent(plan.store);
  const keys = await readKvSnapshot(plan.store, plan.backup.id);
  if (content === null || keys instanceof Error) throw new Error("The archive can't be read", { cause: keys });
  const wal = [];
  for (const name of ["00000002.history", "000000020000000000000000", "000000020000000000000001"]) {
    const bytes = await readStockWalFile(content, name);
    if (bytes === null) throw new Error(`The archive lacks ${name}`);
    wal.push(toText(bytes));
  }
  const past = await readClusterPast(plan.store, plan.stretch.atMs);
  const restored = [files, wal, plan.stretch.endLsn, [...keys.commands].map(toText), past.record];
  return createHash("sha256").update(JSON.stringify(restored)).digest("hex");
}
