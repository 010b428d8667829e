/**
 * Chooses the node from which a standby is cloned.
 *
 * @module
 */
import { type DatabaseNode, type Locality, siteOf } from "../../cluster/mod.ts";

/**
 * Chooses where to clone from. After a failure it is the next source, because the fault may be the source's, like a
 * page with a wrong checksum (R29). Standbys with the tag `clonefrom` come first, then the nodes of this
 * site. Otherwise the primary comes first: its data is in use, whereas a standby's corruption may go unnoticed.
 *
 * @param standbys Those that stream in the primary's epoch, and so share its history.
 * @param failures How many clones in a row have failed.
 */
export function chooseCloneSource(
  destination: Locality | undefined,
  primary: DatabaseNode,
  standbys: readonly DatabaseNode[],
  failures: number,
): DatabaseNode {
  const isTagged = (member: DatabaseNode): number => Number(member !== primary && member.tags.clonefrom);
  const isInSite = (member: DatabaseNode): number => Number(siteOf(member) === siteOf(destination));
  const sources = [primary, ...standbys].toSorted((a, b) => isTagged(b) - isTagged(a) || isInSite(b) - isInSite(a));
  return sources[failures % sources.length] ?? primary;
}
