import { readdir } from "node:fs/promises";
import { join } from "node:path";
import type { InstanceContext } from "./instance_context.ts";

const INIT_FORK = "_init";
/** The page header has a WAL position and a checksum, which differ between equal pages. */
const PAGE_HEADER_BYTES = 24;
/** PostgreSQL's SEQ_MAGIC, in the last eight bytes of a sequence's page. */
const SEQUENCE_MAGIC = 0x1717;
const MAX_PAGE_BYTES = 32 * 1024;

async function children(directory: string): Promise<string[]> {
  const names = await readdir(directory).catch((error) =>
    error.code === "ENOTDIR" ? [] : Promise.reject(error)
  );
  return names.map((name) => join(directory, name));
}

/** Recovery copies the init fork over a relation. A table's is empty, and an index has content only with its table. */
async function isFilled(path: string): Promise<boolean> {
  const { size } = await Deno.stat(path + INIT_FORK);
  if (size === 0) return (await Deno.stat(path)).size > 0;
  if (size > MAX_PAGE_BYTES) return false;
  const empty = await Deno.readFile(path + INIT_FORK);
  const magic = new DataView(empty.buffer).getUint32(size - 8, true);
  if (magic !== SEQUENCE_MAGIC) return false;
  const page = await Deno.readFile(path);
  // A promotion may leave a page of zeros.
  return page.some((byte) => byte !== 0) &&
    page.some((byte, at) => at >= PAGE_HEADER_BYTES && byte !== empty[at]);
}

/** Lists the unlogged tables and sequences of a stopped server that a start in recovery would reset. */
export async function listFilledUnlogged(
  { dataDir }: InstanceContext,
): Promise<string[]> {
  const below = async (paths: string[]): Promise<string[]> =>
    (await Promise.all(paths.map(children))).flat();
  const tablespaces = await below(await children(join(dataDir, "pg_tblspc")));
  const databases = await below([join(dataDir, "base"), ...tablespaces]);
  const filled: string[] = [];
  for (const file of await below(databases)) {
    if (!file.endsWith(INIT_FORK)) continue;
    const path = file.slice(0, -INIT_FORK.length);
    if (await isFilled(path)) filled.push(path.split("/").slice(-2).join("/"));
  }
  return filled;
}
