/**
 * `deno task package deb [FOLDER]`: the Debian package. It holds the bundle and the Deno that runs this task. The user `postgres`
 * comes with the dependency postgresql-common.
 *
 * @module
 */
import { globSync } from "node:fs";
import { dirname, join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { NEWEST_MAJOR, OLDEST_MAJOR } from "../../pg/instance/mod.ts";
import { extensionFiles } from "../../pg/sql/mod.ts";
import { buildBundle } from "./bundle.ts";
import { readDependencies, thirdPartyNotices } from "./dependencies.ts";
import { sampleConfiguration } from "./sample_config.ts";
import { fillTemplate, readSourceText, runBuildTool, SOURCE_ROOT, stageText, stagingFolder } from "./tools.ts";

const COMPLETIONS = {
  bash: "usr/share/bash-completion/completions/pgraft",
  zsh: "usr/share/zsh/vendor-completions/_pgraft",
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
async function stageExtension(root: string): Promise<void> {
  for (let major = OLDEST_MAJOR; major <= NEWEST_MAJOR; major++) {
    for (const { name, text } of extensionFiles()) {
      await stageText(join(root, `usr/share/postgresql/${major}/extension`, name), text);
    }
  }
}

async function stageContent(root: string): Promise<void> {
  const lib = join(root, "usr/lib/pgraft");
  await buildBundle(lib);
  await Deno.copyFile(Deno.execPath(), join(lib, "deno"));
  await Deno.mkdir(join(root, "usr/bin"));
  for (const name of PROGRAM_NAMES) await Deno.symlink("../lib/pgraft/pgraft", join(root, "usr/bin", name));
  await stageExtension(root);
  await Deno.mkdir(join(root, "etc/pgraft"), { recursive: true });
  for (const [shell, to] of Object.entries(COMPLETIONS)) {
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

async function stageControl(root: string, architecture: string): Promise<void> {
  const size = await runBuildTool("du", ["-sk", "--apparent-size", root]);
  const sums = await runBuildTool("find", "usr -type f -exec md5sum {} +".split(" "), { cwd: root });
  const control = await fillTemplate("deploy/packaging/debian/control", {
    // For dpkg, only a tilde sorts a release candidate before its release.
    VERSION: VERSION.replace("-", "~"),
    ARCHITECTURE: architecture,
    MAINTAINER: Deno.env.get("DEBEMAIL") || "pgraft maintainers",
    SIZE: String(parseInt(size, 10)),
  });
  await stageText(join(root, "DEBIAN/control"), control);
  await stageText(join(root, "DEBIAN/md5sums"), sums);
  for (const name of ["postinst", "prerm", "postrm"]) {
    const script = await readSourceText(`deploy/packaging/debian/${name}`);
    await stageText(join(root, "DEBIAN", name), script, 0o755);
  }
}

/** Builds the Debian package in a folder, and returns its path. */
export async function buildDeb(folder: string): Promise<string> {
  if (Deno.build.os !== "linux") {
    throw new Error("The Debian package must be built on Linux, because it includes the Deno binary of the build host");
  }
  const architecture = Deno.build.arch === "x86_64" ? "amd64" : "arm64";
  await using root = await stagingFolder();
  await stageContent(root.path);
  await stageControl(root.path, architecture);
  await runBuildTool("chmod", ["-R", "u=rwX,go=rX", root.path]);
  await Deno.mkdir(folder, { recursive: true });
  const file = join(folder, `pgraft_${VERSION}_${architecture}.deb`);
  const flags = ["--root-owner-group", "-Zzstd", "-z6"];
  await runBuildTool("dpkg-deb", [...flags, "--build", root.path, file]);
  return file;
}
