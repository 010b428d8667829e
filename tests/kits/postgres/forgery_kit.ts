import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { BACKUP_KEYS_FILE, type BackupKey, readObject } from "../../../pg/backup/archive/mod.ts";
import { parseBackupKeys } from "../../../server/backup/key_files.ts";
import { chownToNodeUser, until } from "../nodes/mod.ts";
import { openAsWriter } from "../server/backup/writer_kit.ts";
import { listWalKeys, type TestRepository, untilRestorable } from "./backup_kit.ts";
import type { PgCluster } from "./cluster.ts";

const ENDS_SEGMENT = /\/\w{16}-\w{10}0{6}-/;

/** The newest backup's manifest or first part, or the newest WAL object that ends a segment. */
export type ForgedKind = "manifest" | "00000000" | "wal";

/** Waits until the first node's file has at least so many keys. */
export function untilKeys(cluster: PgCluster, count: number): Promise<BackupKey[]> {
  const path = join(cluster.node(1).agent.directory, BACKUP_KEYS_FILE);
  return until(async () => {
    const keys = parseBackupKeys(await Deno.readTextFile(path), path);
    return keys.length >= count ? keys : null;
  }, { what: `${path} has ${count} keys` });
}

/** Writes an object anew with a key and right checksums, until the result is disposed of. */
export async function forgeObject(
  cluster: PgCluster,
  target: TestRepository,
  kind: ForgedKind,
  key: BackupKey,
): Promise<AsyncDisposable & { readonly name: string }> {
  const { archive, backups } = await untilRestorable(cluster);
  const { id } = present(archive, "an archive");
  const own = (await openAsWriter(target.path, await untilKeys(cluster, 1))).archive(id);
  const forger = (await openAsWriter(target.path, [key])).archive(id);
  const name = kind === "wal"
    ? present(
      (await listWalKeys(join(target.path, id))).findLast((one) => ENDS_SEGMENT.test(one)),
      "a complete segment",
    )
    : `base/${backups.at(-1)?.id}/${kind}`;
  const path = join(target.path, id, name);
  const stored = await Deno.readFile(path);
  const content = await readObject(own, name);
  await forger.remove(name);
  await forger.create(
    name,
    kind === "manifest" ? new TextEncoder().encode(`${new TextDecoder().decode(content)} `) : content,
  );
  await chownToNodeUser(path);
  // A manifest's copy would be read in its place.
  const copy = kind === "manifest" ? await Deno.readFile(`${path}.copy`) : null;
  if (copy) await Deno.remove(`${path}.copy`);
  return {
    name,
    async [Symbol.asyncDispose](): Promise<void> {
      await Deno.writeFile(path, stored);
      if (copy) await Deno.writeFile(`${path}.copy`, copy).then(() => chownToNodeUser(`${path}.copy`));
    },
  };
}
