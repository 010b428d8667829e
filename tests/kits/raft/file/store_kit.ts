import type { Entry, LogIdentity, RaftLogStore, SnapshotMeta } from "../../../../raft/mod.ts";

/** The identity of the stores in tests. */
export const TEST_IDENTITY: LogIdentity = { clusterId: "test", nodeId: 1, incarnation: 77 };

/** Derives content from an index and a term, so that tests detect mixed-up entries. */
export function content(index: number, term: number, size = 40): Uint8Array {
  const data = new Uint8Array(size);
  for (let at = 0; at < size; at++) data[at] = index * 31 + term * 7 + at;
  return data;
}

export function storeEntry(index: number, term: number, size = 40): Entry {
  return { index, term, kind: "command", data: content(index, term, size) };
}

export function storeEntries(first: number, last: number, term: number, size = 40): Entry[] {
  const made: Entry[] = [];
  for (let at = first; at <= last; at++) made.push(storeEntry(at, term, size));
  return made;
}

/** Creates the metadata for `beginSnapshot`. */
export function snapshotOf(index: number, term: number): Omit<SnapshotMeta, "sizeBytes"> {
  return { index, term, configuration: { members: [] }, configurationIndex: 0 };
}

/** Writes a snapshot with content derived from its index and term. */
export async function writeSnapshot(
  store: RaftLogStore,
  index: number,
  term: number,
  size = 700,
): Promise<SnapshotMeta> {
  const writer = await store.beginSnapshot(snapshotOf(index, term));
  const data = content(index, term, size);
  await writer.write(data.subarray(0, size >> 1));
  await writer.write(data.subarray(size >> 1));
  return await writer.commit();
}
