/**
 * `deno task package npm [FOLDER]`: the npm package. It holds the bundle, depends on Deno's own builds, and has no install script.
 *
 * @module
 */
import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { buildBundle } from "./bundle.ts";
import { readDependencies, thirdPartyNotices } from "./dependencies.ts";
import { readSourceText, runBuildTool, stageText, stagingFolder } from "./tools.ts";

const RUNTIMES = ["linux-x64-glibc", "linux-arm64-glibc", "darwin-x64", "darwin-arm64"];

function packageJson(): string {
  const repository = Deno.env.get("GITHUB_REPOSITORY");
  const manifest = {
    name: "pgraft",
    version: VERSION,
    description:
      "High availability for PostgreSQL with built-in Raft consensus. On macOS, only pgraft ctl is supported",
    keywords: ["postgresql", "high-availability", "failover", "raft"],
    license: "Apache-2.0",
    // npm compares it with the provenance.
    ...repository && { repository: { type: "git", url: `git+https://github.com/${repository}.git` } },
    type: "module",
    bin: { pgraft: "bin/pgraft" },
    engines: { node: ">=26" },
    os: ["linux", "darwin"],
    cpu: ["x64", "arm64"],
    optionalDependencies: Object.fromEntries(RUNTIMES.map((name) => [`@deno/${name}`, Deno.version.deno])),
  };
  return `${JSON.stringify(manifest, null, 2)}\n`;
}

/** Packs the npm package in a folder, and returns its path. */
export async function buildNpmPackage(folder: string): Promise<string> {
  await using root = await stagingFolder();
  await buildBundle(join(root.path, "lib"));
  const launcher = await readSourceText("deploy/packaging/npm_launcher.sh");
  await stageText(join(root.path, "bin/pgraft"), launcher, 0o755);
  const files = {
    "package.json": packageJson(),
    "README.md": await readSourceText("README.md"),
    "LICENSE": await readSourceText("LICENSE"),
    "NOTICE": thirdPartyNotices(await readDependencies()),
  };
  for (const [name, text] of Object.entries(files)) {
    await stageText(join(root.path, name), text);
  }
  await Deno.mkdir(folder, { recursive: true });
  await runBuildTool("npm", ["pack", "--pack-destination", folder], { cwd: root.path });
  return join(folder, `pgraft-${VERSION}.tgz`);
}
