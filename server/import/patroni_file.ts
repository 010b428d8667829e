import { load, YAML11_SCHEMA, YAMLException } from "js-yaml";
import { isObject } from "../../base/mod.ts";

/** Patroni's settings by their dotted paths. A list has a line for each item. */
export type PatroniKeys = ReadonlyMap<string, string>;

/** YAML's aliases can make a document endless. */
const MAX_DEPTH = 12;

function itemText(item: unknown): string {
  return isObject(item)
    ? Object.entries(item).map((pair) => pair.join("=")).join("\n")
    : String(item);
}

function leaves(value: unknown, path: readonly string[]): [string, string][] {
  if (path.length > MAX_DEPTH) {
    throw new Error(`${path[0]} is nested too deeply for a setting of Patroni`);
  }
  if (value === null || value === undefined) return [];
  if (isObject(value)) {
    return Object.entries(value).flatMap(([key, one]) =>
      leaves(one, [...path, key])
    );
  }
  const text = Array.isArray(value)
    ? value.map(itemText).join("\n")
    : String(value).replace(/\n+$/, "");
  return [[path.join("."), text]];
}

/** Lists the settings in a parsed document. */
export function flattenPatroniKeys(document: unknown): PatroniKeys {
  return new Map(leaves(document, []));
}

/** Patroni reads YAML 1.1, where on and off are booleans, and the last of two equal keys wins. */
function parseYaml(text: string, path: string): unknown {
  try {
    return load(text, { schema: YAML11_SCHEMA, json: true });
  } catch (error) {
    if (!(error instanceof YAMLException)) throw error;
    throw new Error(
      `${path}:${(error.mark?.line ?? 0) + 1} is not valid YAML: correct it`,
    );
  }
}

/**
 * Reads a patroni.yml.
 *
 * @throws {Error} If it is no YAML mapping. The message quotes nothing, because the file holds passwords.
 */
export function parsePatroniFile(text: string, path: string): PatroniKeys {
  const value = parseYaml(text, path);
  if (isObject(value)) return flattenPatroniKeys(value);
  throw new Error(`${path} holds no settings of Patroni: name its patroni.yml`);
}

/** Whether Patroni takes a value as true. */
export function isPatroniTrue(text: string | undefined): boolean {
  return /^(true|on|yes|1)$/i.test(text ?? "");
}

/** The settings below a path, without it. */
export function keysBelow(keys: PatroniKeys, path: string): PatroniKeys {
  return new Map(
    [...keys].filter(([key]) => key.startsWith(`${path}.`)).map((
      [key, text],
    ) => [key.slice(path.length + 1), text]),
  );
}
