import { explainReadPermission, messageOf } from "../../base/mod.ts";
import { parseIni } from "./ini.ts";
import type { ConfigLayer } from "./origin.ts";

/** Reads a text file; null when there is none. Rejects when it cannot be read. */
export type ConfigFileReader = (path: string) => Promise<string | null>;

/** A configuration is about a page long. A larger file was named by mistake. */
const MAX_FILE_LENGTH = 1024 * 1024;

const EMPTY_LAYER: ConfigLayer = { assignments: [], errors: [], warnings: [] };

function failed(path: string, message: string): ConfigLayer {
  return {
    ...EMPTY_LAYER,
    errors: [{ origin: { kind: "file", path, line: 0 }, message }],
  };
}

function parseLayer(path: string, text: string): ConfigLayer {
  const file = parseIni(text);
  return {
    assignments: file.entries.map(({ section, key, value, line }) => ({
      name: section === "" ? key : `${section}.${key}`,
      key,
      text: value,
      origin: { kind: "file", path, line },
    })),
    errors: file.errors.map(({ line, message }) => ({
      origin: { kind: "file", path, line },
      message,
    })),
    warnings: [],
  };
}

/** Options of {@linkcode readFileLayer}. */
export interface FileLayerOptions {
  /** The file named by the user, or null. */
  readonly path: string | null;
  /** The file to use, if it exists, when `path` is null. */
  readonly defaultPath: string;
  readonly readFile: ConfigFileReader;
}

/**
 * Reads the configuration file.
 *
 * @param options Which file, and how to read it.
 * @returns The file's settings; none if no file was named and the default file is missing.
 */
export async function readFileLayer(
  options: FileLayerOptions,
): Promise<ConfigLayer> {
  const path = options.path ?? options.defaultPath;
  let text: string | null;
  try {
    text = await options.readFile(path);
  } catch (error) {
    const why = error instanceof Deno.errors.PermissionDenied
      ? explainReadPermission(path)
      : messageOf(error);
    return failed(path, `The configuration cannot be read: ${why}`);
  }
  if (text === null) {
    return options.path === null
      ? EMPTY_LAYER
      : failed(path, "There is no such file");
  }
  if (text.length > MAX_FILE_LENGTH) {
    return failed(path, "The file is over 1 MB, too large for a configuration");
  }
  return parseLayer(path, text);
}
