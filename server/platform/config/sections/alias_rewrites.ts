/**
 * Converts values that were written for ramd or the pgraft extension to the format of the setting that replaces them. A
 * value that cannot be converted is returned unchanged, so that the setting's own parser reports it.
 *
 * @module
 */
import { splitCommaList } from "../../../../base/mod.ts";
import { BOOLEAN_TYPE } from "./value_types.ts";

/** Turns a boolean into a synchronous mode. */
export function modeFromBoolean(text: string): string {
  const parsed = BOOLEAN_TYPE.parse(text);
  if (!parsed.ok) return text;
  return parsed.value ? "quorum" : "off";
}

/** Turns a URL into an address. */
export function addressFromUrl(text: string): string {
  return text.replace(/^https?:\/\//, "").replace(/\/+$/, "");
}

/**
 * Turns peers (`id@host:port`, `id:host:port`, `name=http://host:port` or `host:port`) into members. Where items have
 * no id, the first is member 1, the second member 2, and so on.
 */
export function membersFromPeers(text: string): string {
  const items = splitCommaList(text);
  const countWithId = items.filter((item) => /^\d+[@:]/.test(item)).length;
  // Positions cannot serve as ids if some items have explicit ones.
  if (countWithId > 0 && countWithId < items.length) return text;
  return items.map((item, index) => memberFromPeer(item, index + 1)).join(", ");
}

function memberFromPeer(item: string, position: number): string {
  if (item === "" || /^\d+@/.test(item)) return item;
  const numbered = /^(\d+):(.+)$/.exec(item);
  if (numbered !== null) return `${numbered[1]}@${numbered[2]}`;
  return `${position}@${addressFromUrl(item.replace(/^[^=]*=/, ""))}`;
}
