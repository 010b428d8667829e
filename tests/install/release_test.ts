/**
 * Rehearses a release as docs/releasing.md describes. `docBlock()` returns a named code block of that page, with the
 * given texts replaced.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { VERSION } from "../../cli/mod.ts";
import manifest from "../../deno.json" with { type: "json" };
import { containerTest } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { runTool } from "../kits/programs.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";

/** Whether deno.json links local stand-ins in place of the real `@std` packages. */
const USES_STAND_INS = "links" in manifest;

containerTest("a rehearsed release", ["npm", "dpkg-deb", "git", "rpmbuild"], async (t) => {
  await using out = await createPackageFolder();
  const runInOutput = (script: string) => runTool(["sh", "-ec", script], { cwd: out.path, env: { LC_ALL: "C" } });
  // Runs `deno task release --check`, which builds all packages, and publishes nothing.
  const rehearse = docBlock("docs/releasing.md#check", { "--check": `--check --out ${out.path}` });

  // The variable keeps the compiler from downloading the runtime for the standalone binary.
  const output = await runInSourceTree(`export DENORT_BIN=/nonexistent\n${rehearse}`);

  await t.step("says that it could not build the standalone binary", () => {
    assertMatch(output, /The binary was NOT built/);
  });

  await t.step("reminds of the stand-ins for @std only while they are in use", () => {
    if (USES_STAND_INS) assertMatch(output, /Replace the stand-ins/);
    else assertNotMatch(output, /Replace the stand-ins/);
  });

  await t.step("has valid checksums for the SBOM and the npm, RPM and Debian packages", async () => {
    // Runs `sha256sum --check`, which prints "FILE: OK" for each file.
    const report = await runInOutput(docBlock("docs/releasing.md#verify"));

    // The SBOM is the JSON file, and the npm package is the tarball.
    const verifiedExtensions = report.match(/\w+(?=: OK)/g);
    assertEquals(verifiedExtensions, ["json", "tgz", "rpm", "deb"]);
  });

  await t.step("has the documentation in its Debian package", async () => {
    assertMatch(await runInOutput("dpkg-deb --contents *.deb"), /usr\/share\/doc\/pgraft\/docs\/README\.md/);
  });

  await t.step("lists in its SBOM the shipped PostgreSQL driver, and not the one that only tests use", async () => {
    const sbom = await Deno.readTextFile(`${out.path}/pgraft-${VERSION}.cdx.json`);

    assertMatch(sbom, /"pkg:npm\/postgres@/);
    assertNotMatch(sbom, /pkg:npm\/pg@/);
  });
});
