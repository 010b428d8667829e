/**
 * `deno task package rpm [FOLDER]`: the RPM for RHEL 9 and its relatives, with PostgreSQL from PGDG's repository.
 *
 * @module
 */
import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { type PackageLayout, stageContent } from "./content.ts";
import { fillTemplate, runBuildTool, stageText, stagingFolder } from "./tools.ts";

const LAYOUT: PackageLayout = {
  extensionFolder: (major) => `usr/pgsql-${major}/share/extension`,
  zshCompletions: "usr/share/zsh/site-functions",
};

/** Builds the RPM in a folder, and returns its path. */
export async function buildRpm(folder: string): Promise<string> {
  if (Deno.build.os !== "linux") {
    throw new Error("The RPM must be built on Linux, because it includes the Deno binary of the build host");
  }
  await using work = await stagingFolder();
  const content = join(work.path, "content");
  await stageContent(content, LAYOUT);
  await runBuildTool("chmod", ["-R", "u=rwX,go=rX", content]);

  const spec = join(work.path, "pgraft.spec");
  // For rpm, only a tilde sorts a release candidate before its release.
  await stageText(spec, await fillTemplate("deploy/packaging/pgraft.spec", { VERSION: VERSION.replace("-", "~") }));
  const name = `pgraft-${VERSION}.${Deno.build.arch}.rpm`;
  const macros = { _topdir: work.path, _dbpath: join(work.path, "db"), _rpmdir: folder, _rpmfilename: name, content };
  const defines = Object.entries(macros).flatMap(([macro, value]) => ["--define", `${macro} ${value}`]);
  await Deno.mkdir(folder, { recursive: true });
  await runBuildTool("rpmbuild", ["-bb", "--quiet", ...defines, spec]);
  return join(folder, name);
}
