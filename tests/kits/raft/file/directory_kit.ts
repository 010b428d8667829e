import { present } from "../../../../base/mod.ts";
import { createFileLogStore, type FileLogStoreOptions } from "../../../../raft/log/mod.ts";
import type { StoredLog } from "../../../../raft/mod.ts";
import { TEST_IDENTITY } from "./store_kit.ts";

/** Segments that a test fills quickly. */
export const SMALL_SEGMENTS: FileLogStoreOptions = { segmentBytes: 16 * 1024 };

/** What a store finds in a directory. */
export async function reopenedStore(path: string, options: FileLogStoreOptions = SMALL_SEGMENTS): Promise<StoredLog> {
  const store = createFileLogStore(path, options);
  const found = await store.open(TEST_IDENTITY);
  await store.close();
  return found;
}

/** Damages one byte of a file. */
export async function flipBitAt(path: string, offset: number): Promise<void> {
  const bytes = await Deno.readFile(path);
  bytes[offset] = present(bytes[offset], "byte") ^ 4;
  await Deno.writeFile(path, bytes);
}
