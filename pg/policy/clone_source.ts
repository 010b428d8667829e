import { type DataMember, nearness, type Place } from "../cluster/mod.ts";

/**
 * Chooses where to clone from. After a failure it is the next source, because the fault may be the source's, like a
 * page with a wrong checksum (R29). Standbys with the tag `clonefrom` come first, then the nearest, and among equals
 * the primary comes last.
 *
 * @param standbys Those that stream in the primary's epoch, and so share its history.
 * @param failures How many clones in a row have failed.
 */
export function chooseCloneSource(
  own: Place | undefined,
  primary: DataMember,
  standbys: readonly DataMember[],
  failures: number,
): DataMember {
  const isTagged = (one: DataMember): number => Number(one !== primary && one.tags.clonefrom);
  const sources = [...standbys, primary].toSorted((a, b) =>
    isTagged(b) - isTagged(a) || nearness(own, b) - nearness(own, a)
  );
  return sources[failures % sources.length] ?? primary;
}
