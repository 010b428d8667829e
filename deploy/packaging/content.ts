/**
 * The files that the Debian package and the RPM share: the bundle, the Deno that runs this task, the units, the
 * extension and the documentation.
 *
 * @module
 */
import { globSync } from "node:fs";
import { dirname, join } from "node:path";
import { NEWEST_MAJOR, OLDEST_MAJOR } from "../../pg/instance/mod.ts";
import { extensionFiles } from "../../pg/sql/mod.ts";
import { buildBundle } from "./bundle.ts";
import { readDependencies, thirdPartyNotices } from "./dependencies.ts";
import { sampleConfiguration } from "./sample_config.ts";
import { readSourceText, runBuildTool, SOURCE_ROOT, stageText } from "./tools.ts";

/** The paths that differ between distributions. */
export interface PackageLayout {
  extensionFolder(major: number): string;
  readonly zshCompletions: string;
}

const COMPLETIONS = {
  bash: "usr/share/bash-completion/completions/pgraft",
  fish: "usr/share/fish/vendor_completions.d/pgraft.fish",
};

/** The launcher selects its behavior by the name of the link. */
const PROGRAM_NAMES = ["pgraft", "ramctrl", "ramd"];

const DOC_FOLDER = "usr/share/doc/pgraft";

const COPIES = {
  "deploy/systemd/pgraft.service": "usr/lib/systemd/system/pgraft.service",
  "deploy/systemd/pgraft-router.service": "usr/lib/systemd/system/pgraft-router.service",
  "LICENSE": `${DOC_FOLDER}/copyright`,
};

/** The guides and the files that they link to. They keep their paths, so that the links work. */
const DOCUMENTS = [
  "docs/**/*.*",
  "{CHANGELOG,CONTRIBUTING,SECURITY}.md",
  "compose.yaml",
  "deploy/{grafana,kubernetes,prometheus,systemd}/**/*.{json,service,yaml,yml}",
];

/** Lists what the package carries as documentation, by the paths in the source tree. */
export function packagedDocuments(): string[] {
  return globSync(DOCUMENTS, { cwd: SOURCE_ROOT });
}

/**
 * The service's sandbox prevents the node from writing these files. They are installed for every supported major
 * version, because PostgreSQL may be installed or upgraded after this package.
 */
async function stageExtension(root: string, layout: PackageLayout): Promise<void> {
  for (let major = OLDEST_MAJOR; major <= NEWEST_MAJOR; major++) {
    for (const { name, text } of extensionFiles()) {
      await stageText(join(root, layout.extensionFolder(major), name), text);
    }
  }
}

export async function stageContent(root: string, layout: PackageLayout): Promise<void> {
  const lib = join(root, "usr/lib/pgraft");
  await buildBundle(lib);
  await Deno.copyFile(Deno.execPath(), join(lib, "deno"));
  await Deno.mkdir(join(root, "usr/bin"));
  for (const name of PROGRAM_NAMES) await Deno.symlink("../lib/pgraft/pgraft", join(root, "usr/bin", name));
  await stageExtension(root, layout);
  await Deno.mkdir(join(root, "etc/pgraft"), { recursive: true });
  for (const [shell, to] of Object.entries({ ...COMPLETIONS, zsh: `${layout.zshCompletions}/_pgraft` })) {
    const script = await runBuildTool(join(lib, "pgraft"), ["completions", shell]);
    await stageText(join(root, to), script);
  }
  for (const [from, to] of Object.entries(COPIES)) {
    await stageText(join(root, to), await readSourceText(from));
  }
  for (const path of packagedDocuments()) {
    await Deno.mkdir(join(root, DOC_FOLDER, dirname(path)), { recursive: true });
    await Deno.copyFile(join(SOURCE_ROOT, path), join(root, DOC_FOLDER, path));
  }
  await stageText(join(root, "usr/share/pgraft/pgraft.conf.sample"), sampleConfiguration());
  await stageText(join(root, DOC_FOLDER, "NOTICE"), thirdPartyNotices(await readDependencies()));
}
