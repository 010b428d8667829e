import { dirname, join } from "node:path";
import { canChange, pathExists } from "../../base/mod.ts";
import {
  loadSettingTexts,
  type NodeConfig,
  type SettingTexts,
} from "../config/mod.ts";
import { checkPortsAvailable, nodeAccount } from "../node/mod.ts";
import { INIT_FILES } from "./settings.ts";

async function refuseUnwritable(directory: string): Promise<void> {
  let nearest = directory;
  while (!await pathExists(nearest).catch(() => true)) {
    nearest = dirname(nearest);
  }
  if (canChange(nearest)) return;
  throw new Error(
    `This user may not write to ${directory}: run sudo pgraft init, or give --dir DIRECTORY`,
  );
}

/** Throws unless `pgraft init` can write into a directory without replacing a file. */
export async function checkInitDirectory(directory: string): Promise<void> {
  await refuseUnwritable(directory);
  for (const name of Object.values(INIT_FILES)) {
    const path = join(directory, name);
    if (!await pathExists(path)) continue;
    throw new Error(
      `${path} exists, and pgraft init overwrites nothing: move it away, or give another --dir`,
    );
  }
}

/** Checks the settings of a new node, and this machine against them. Changes nothing, and opens no file. */
export async function checkNewNode(
  settings: SettingTexts,
): Promise<NodeConfig> {
  const loaded = await loadSettingTexts(settings);
  if (!loaded.ok) {
    throw new Error(loaded.errors.map(({ message }) => message).join("; "));
  }
  const { config } = loaded;
  const { node, postgresql, cluster } = config;
  if (Deno.uid() === 0) nodeAccount(postgresql.osUser);
  await refuseUnwritable(node.dataDir);
  const traces = [
    join(node.dataDir, "raft"),
    ...cluster.adopt ? [] : [join(postgresql.dataDir, "PG_VERSION")],
  ];
  for (const trace of traces) {
    if (!await pathExists(trace)) continue;
    throw new Error(
      `${
        dirname(trace)
      } holds the data of another node: move it away, or give another --node-data-dir`,
    );
  }
  checkPortsAvailable(config, "init");
  return config;
}
