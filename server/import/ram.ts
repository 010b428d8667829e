import { formatHostPort, parseHostPort } from "../../base/mod.ts";
import {
  type IniEntry,
  type KnownSetting,
  lookUpSettingName,
  parseIni,
  RAFT_SETTINGS,
} from "../config/mod.ts";
import type { Imported } from "./imported.ts";

type Texts = Record<string, string>;
type AddressParts = Map<KnownSetting, { host?: string; port?: string }>;

const MEMBER_KEY = /^node_(\d+)_hostname$/;

/** Old files have a host and a port apart. A missing half comes from the address that the node listens on. */
function joinAddresses(settings: Texts, parts: AddressParts): void {
  const listenersFirst = [...parts].toSorted(([a], [b]) =>
    Number(b.row.key === "listen") - Number(a.row.key === "listen")
  );
  for (const [{ name, section }, { host, port }] of listenersFirst) {
    const listen = `${section}.listen`;
    const target = lookUpSettingName(listen, listen);
    const usual = target?.kind === "setting" ? target.setting.row.default : "";
    const base = parseHostPort(
      settings[name] ?? settings[listen] ?? usual ?? "",
    );
    const written = host ?? base?.host ?? "";
    settings[name] = `${/^[^[].*:/.test(written) ? `[${written}]` : written}:${
      port ?? base?.port
    }`;
  }
}

/** ramd names its peers by host. Their `node_N_port` is PostgreSQL's, so all get this node's Raft port. */
function addMembers(settings: Texts, entries: readonly IniEntry[]): void {
  const own = parseHostPort(
    settings["raft.advertise"] ?? settings["raft.listen"] ??
      RAFT_SETTINGS.listen.default ?? "",
  );
  if (own === null || "cluster.join" in settings) return;
  const hosts = new Map(entries.flatMap(({ key, value }) => {
    const id = MEMBER_KEY.exec(key)?.[1];
    return id === undefined ? [] : [[id, value] as const];
  }));
  const isAlone = entries.some(({ key, value }) =>
    /^(pgraft\.)?cluster_size$/.test(key) && value === "1"
  );
  const id = settings["node.id"];
  if (isAlone && id !== undefined && hosts.size === 0) hosts.set(id, own.host);
  if (hosts.size === 0) return;
  settings["cluster.members"] ??= [...hosts].map(([id, host]) =>
    `${id}@${formatHostPort({ host, port: own.port })}`
  ).join(", ");
}

/** With `initial_cluster`, the extension took a node's ID from the position of its name. */
function addNodeId(settings: Texts, entries: readonly IniEntry[]): void {
  const list =
    entries.findLast(({ key }) => key === "pgraft.initial_cluster")?.value ??
      "";
  const at = list.split(",").findIndex((item) =>
    item.trim().startsWith(`${settings["node.name"]}=`)
  );
  if (at >= 0) settings["node.id"] ??= String(at + 1);
}

/**
 * Reads a ramd.conf, or a file with the old extension's settings.
 *
 * @throws {Error} If a line cannot be read.
 */
export function parseRamFile(text: string, path: string): readonly IniEntry[] {
  const { entries, errors: [error] } = parseIni(text);
  if (error) throw new Error(`${path}:${error.line}: ${error.message}`);
  return entries;
}

/** Translates the settings of ramd or of the old extension. The last of two names for a setting wins. */
export function importRam(entries: readonly IniEntry[]): Imported {
  const settings: Texts = {};
  const parts: AddressParts = new Map();
  const notes: string[] = [];
  for (const { section, key, value } of entries) {
    if (MEMBER_KEY.test(key)) continue;
    const name = section === "" ? key : `${section}.${key}`;
    const target = lookUpSettingName(name, key);
    if (target === null) notes.push(`${name}: pgraft has no such setting`);
    else if (target.kind === "inert") notes.push(`${name}: ${target.reason}`);
    else if (target.kind === "free") {
      settings[`${target.section.name}.${target.key}`] = value;
    } // Under an old name, an empty value asks for the default.
    else if (value === "" && name !== target.setting.name) continue;
    else if (target.part === "whole") {
      settings[target.setting.name] = target.rewrite(value);
    } else {parts.set(target.setting, {
        ...parts.get(target.setting),
        [target.part]: value,
      });}
  }
  joinAddresses(settings, parts);
  addNodeId(settings, entries);
  addMembers(settings, entries);
  return { settings, notes };
}
