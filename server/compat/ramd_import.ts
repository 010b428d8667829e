/**
 * Translates the configuration of ramd, or of the original pgraft extension, into pgraft's. The settings table knows
 * their names as aliases; this module derives the addresses, the node ID and the member list.
 *
 * ramd is the failover daemon that accompanied the original pgraft extension.
 *
 * @module
 */
import { formatHostPort, parseHostPort } from "../../base/mod.ts";
import { type IniEntry, parseIni } from "../platform/config/ini.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import { type KnownSetting, lookUpSettingName } from "../platform/config/setting_names.ts";
import { RAFT_SETTINGS } from "../platform/config/settings.ts";
import type { Imported, MutableSettings } from "./import.ts";

const MEMBER_KEY = /^node_(\d+)_hostname$/;

/** The hosts and ports that an old file sets separately, by the pgraft setting that combines them. */
type AddressParts = Map<KnownSetting, { host?: string; port?: string }>;

/**
 * Returns the settings with the addresses whose host and port an old file sets separately. A missing half comes from
 * the address that the node listens on, so those addresses are joined first.
 */
function withAddresses(original: SettingTexts, parts: AddressParts): MutableSettings {
  const settings = { ...original };
  const { listeners = [], others = [] } = Object.groupBy(
    parts,
    ([setting]) => setting.definition.key === "listen" ? "listeners" : "others",
  );
  for (const [setting, part] of [...listeners, ...others]) {
    const { name, section } = setting;
    const listen = `${section}.listen`;
    const target = lookUpSettingName(listen, listen);
    const defaultAddress = target?.kind === "setting" ? target.setting.definition.default : "";
    const base = parseHostPort(settings[name] ?? settings[listen] ?? defaultAddress ?? "");
    const hostText = part.host ?? base?.host ?? "";
    const isBareIpv6 = /^[^[].*:/.test(hostText);
    const bracketed = isBareIpv6 ? `[${hostText}]` : hostText;
    settings[name] = `${bracketed}:${part.port ?? base?.port}`;
  }
  return settings;
}

/** Derives `cluster.members`. ramd's `node_N_port` is PostgreSQL's port, so every peer gets this node's Raft port. */
function deriveMembers(settings: SettingTexts, entries: readonly IniEntry[]): string[] {
  const raftAddress = parseHostPort(
    settings["raft.advertise"] ?? settings["raft.listen"] ?? RAFT_SETTINGS.listen.default ?? "",
  );
  // Without a valid address there is no port for the peers, and a node that joins needs no member list.
  if (raftAddress === null || "cluster.join" in settings) return [];

  const hosts = new Map<string, string>();
  for (const { key, value } of entries) {
    const id = MEMBER_KEY.exec(key)?.[1];
    if (id !== undefined) hosts.set(id, value);
  }

  // The file of a single-node cluster may list no members. The node itself is then the only one.
  const isAlone = entries.some(({ key, value }) => /^(pgraft\.)?cluster_size$/.test(key) && value === "1");
  const id = settings["node.id"];
  if (isAlone && id !== undefined && hosts.size === 0) hosts.set(id, raftAddress.host);

  return [...hosts].map(([id, host]) => `${id}@${formatHostPort({ host, port: raftAddress.port })}`);
}

/** Derives `node.id` as the extension did: from the position of the node's name in `initial_cluster`. */
function deriveNodeId(settings: SettingTexts, entries: readonly IniEntry[]): number | null {
  const list = entries.findLast(({ key }) => key === "pgraft.initial_cluster")?.value ?? "";
  const index = list.split(",").findIndex((item) => item.trim().startsWith(`${settings["node.name"]}=`));
  return index < 0 ? null : index + 1;
}

/**
 * Reads a ramd.conf, or a file with the old extension's settings.
 *
 * @throws {Error} If a line cannot be read.
 */
export function parseRamFile(text: string, path: string): readonly IniEntry[] {
  const { entries, errors } = parseIni(text);
  const [error] = errors;
  if (error) throw new Error(`${path}:${error.line}: ${error.message}`);
  return entries;
}

/** Translates the settings of ramd or of the old extension. The last of two names for a setting wins. */
export function importRam(entries: readonly IniEntry[]): Imported {
  const translated = translateEntries(entries);
  const settings = withAddresses(translated.settings, translated.parts);

  const nodeId = deriveNodeId(settings, entries);
  if (nodeId !== null) settings["node.id"] ??= String(nodeId);
  const members = deriveMembers(settings, entries);
  if (members.length > 0) settings["cluster.members"] ??= members.join(", ");
  return { settings, notes: translated.notes };
}

/** Translates each entry by its name alone. Halves of addresses are collected in `parts`. */
function translateEntries(entries: readonly IniEntry[]): Imported & { readonly parts: AddressParts } {
  const settings: MutableSettings = {};
  const parts: AddressParts = new Map();
  const notes: string[] = [];
  for (const { section, key, value } of entries) {
    if (MEMBER_KEY.test(key)) continue; // See deriveMembers().
    const name = section === "" ? key : `${section}.${key}`;
    const target = lookUpSettingName(name, key);
    if (target === null) {
      notes.push(`${name}: pgraft has no such setting`);
      continue;
    }

    switch (target.kind) {
      case "inert":
        notes.push(`${name}: ${target.reason}`);
        break;
      case "free":
        // The section accepts arbitrary keys, such as PostgreSQL parameters.
        settings[`${target.section.name}.${target.key}`] = value;
        break;
      case "setting":
        // Under an old name, an empty value means the default.
        if (value === "" && name !== target.setting.name) break;
        if (target.part === "whole") settings[target.setting.name] = target.rewrite(value);
        else parts.set(target.setting, { ...parts.get(target.setting), [target.part]: value });
        break;
    }
  }

  return { settings, notes, parts };
}
