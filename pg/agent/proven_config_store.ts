import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";

const FILE = "proven_parameters.json";

/** Parameters that a server has started with. */
export interface ProvenConfig {
  readonly version: number;
  readonly parameters: Readonly<Record<string, string>>;
}

/** Keeps the parameters that the server has started with. */
export async function saveProvenConfig(
  directory: string,
  proven: ProvenConfig,
): Promise<void> {
  await writePrivateFile(join(directory, FILE), `${JSON.stringify(proven)}\n`);
}

/** Reads what {@linkcode saveProvenConfig} kept; null where there is nothing. */
export async function loadProvenConfig(
  directory: string,
): Promise<ProvenConfig | null> {
  const text = await readTextFileIfExists(join(directory, FILE));
  return text === null ? null : JSON.parse(text);
}
