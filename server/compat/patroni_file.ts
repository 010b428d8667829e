/**
 * Parses Patroni's configuration, from patroni.yml or its REST API, into a flat map of dotted paths.
 *
 * @module
 */
import { load, YAML11_SCHEMA, YAMLException } from "js-yaml";
import { isObject } from "../../base/mod.ts";

/** YAML aliases can make a document recursive. */
const MAX_DEPTH = 12;

/** Patroni's settings by their dotted paths. A list has a line for each item. */
export type PatroniKeys = ReadonlyMap<string, string>;

/** Overlays a member's file on the cluster's dynamic settings, of which it can override only PostgreSQL's. */
export function effectivePatroniKeys(file: PatroniKeys, dynamic: PatroniKeys): PatroniKeys {
  const local = [...file].filter(([key]) => {
    // This section only provides the initial dynamic settings.
    if (key.startsWith("bootstrap.dcs.")) return false;
    return key.startsWith("postgresql.") || !dynamic.has(key);
  });
  return new Map([...dynamic, ...local]);
}

/** Formats a list item. A mapping, such as the initdb option `encoding: UTF8`, becomes `encoding=UTF8`. */
function itemText(item: unknown): string {
  return isObject(item) ? Object.entries(item).map((pair) => pair.join("=")).join("\n") : String(item);
}

/** Returns the path and text of each value: `{ a: { b: 1 } }` yields `["a.b", "1"]`. A null value counts as unset. */
function leaves(value: unknown, path: readonly string[]): [string, string][] {
  if (path.length > MAX_DEPTH) throw new Error(`${path[0]} is nested too deeply for a Patroni setting`);
  if (value === null || value === undefined) return [];
  if (isObject(value)) return Object.entries(value).flatMap(([key, child]) => leaves(child, [...path, key]));
  const text = Array.isArray(value) ? value.map(itemText).join("\n") : String(value).replace(/\n+$/, "");
  return [[path.join("."), text]];
}

/** Flattens a parsed YAML or JSON document. */
export function flattenPatroniKeys(document: unknown): PatroniKeys {
  return new Map(leaves(document, []));
}

/**
 * Reads a patroni.yml.
 *
 * @throws {Error} If it is not a YAML mapping. The message quotes nothing, because the file holds passwords.
 */
export function parsePatroniFile(text: string, path: string): PatroniKeys {
  try {
    // Patroni reads YAML 1.1, where on and off are booleans, and the last of two equal keys wins.
    const value = load(text, { schema: YAML11_SCHEMA, json: true });
    if (isObject(value)) return flattenPatroniKeys(value);
  } catch (error) {
    if (!(error instanceof YAMLException)) throw error;
    throw new Error(`${path}:${(error.mark?.line ?? 0) + 1} is not valid YAML: fix the syntax`);
  }
  throw new Error(`${path} contains no Patroni settings: specify the path of patroni.yml`);
}

/** Whether Patroni takes a value as true. */
export function isPatroniTrue(text: string | undefined): boolean {
  return /^(true|on|yes|1)$/i.test(text ?? "");
}

/** Returns the settings below a path, with that prefix removed. */
export function keysBelow(keys: PatroniKeys, path: string): PatroniKeys {
  return new Map(
    [...keys].filter(([key]) => key.startsWith(`${path}.`)).map(([key, text]) => [key.slice(path.length + 1), text]),
  );
}
