/**
 * `deno task package deb [FOLDER]`: the Debian package. It holds the bundle and the Deno that runs this task. The user `postgres`
 * comes with the dependency postgresql-common.
 *
 * @module
 */
import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import { type PackageLayout, stageContent } from "./content.ts";
import { fillTemplate, readSourceText, runBuildTool, stageText, stagingFolder } from "./tools.ts";

const LAYOUT: PackageLayout = {
  extensionFolder: (major) => `usr/share/postgresql/${major}/extension`,
  zshCompletions: "usr/share/zsh/vendor-completions",
};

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
  await stageContent(root.path, LAYOUT);
  await stageControl(root.path, architecture);
  await runBuildTool("chmod", ["-R", "u=rwX,go=rX", root.path]);
  await Deno.mkdir(folder, { recursive: true });
  const file = join(folder, `pgraft_${VERSION}_${architecture}.deb`);
  const flags = ["--root-owner-group", "-Zzstd", "-z6"];
  await runBuildTool("dpkg-deb", [...flags, "--build", root.path, file]);
  return file;
}
