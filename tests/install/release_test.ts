import { assert, assertEquals, assertMatch } from "@std/assert";
import { VERSION } from "../../cli/mod.ts";
import manifest from "../../deno.json" with { type: "json" };
import { containerTest } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { runTool } from "../kits/programs.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";

containerTest(
  "a rehearsed release has its packages, their checksums and an SBOM",
  ["npm", "dpkg-deb", "git", "rpmbuild"],
  async () => {
    await using out = await createPackageFolder();
    const check = docBlock("docs/releasing.md#check", { "--check": `--check --out ${out.path}` });

    // Keeps the compiler from downloading its runtime.
    const output = await runInSourceTree(`export DENORT_BIN=/nonexistent\n${check}`);
    assertMatch(output, /The binary was NOT built/);
    // The reminder appears only while deno.json links the stand-ins for @std.
    assertEquals(output.includes("Replace the stand-ins"), "links" in manifest);

    const verify = docBlock("docs/releasing.md#verify");
    const verified = await runTool(["sh", "-ec", verify], { cwd: out.path, env: { LC_ALL: "C" } });
    assertEquals(verified.match(/\w+(?=: OK)/g), ["json", "tgz", "rpm", "deb"]);

    const content = await runTool(["sh", "-ec", "dpkg-deb --contents *.deb"], { cwd: out.path });
    assertMatch(content, /usr\/share\/doc\/pgraft\/docs\/README\.md/);

    const bom = await Deno.readTextFile(`${out.path}/pgraft-${VERSION}.cdx.json`);
    assertMatch(bom, /"pkg:npm\/postgres@/);
    assert(!bom.includes("pkg:npm/pg@"), "Only the tests use the package pg");
  },
);
