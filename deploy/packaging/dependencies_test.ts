import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import manifest from "../../deno.json" with { type: "json" };
import { billOfMaterials, parseDependencies, readDependencies, thirdPartyNotices } from "./dependencies.ts";

const HASH = "ab".repeat(32);
const LOCK = { npm: {}, jsr: { "@std/assert@1.0.19": { integrity: HASH }, "@std/cli@1.0.32": { integrity: HASH } } };

/** What `deno info --json` says of a program with these imports from JSR. Its `packages` are all that are locked. */
function graphOf(imports: Record<string, string>): unknown {
  const redirects = Object.entries(imports).map(([from, path]) => [from, `https://localhost/${path}`]);
  return {
    modules: redirects.map(([, specifier]) => ({ kind: "esm", specifier })),
    redirects: Object.fromEntries(redirects),
    packages: { "@std/assert@1": "@std/assert@1.0.19", "@std/cli@1": "@std/cli@1.0.32" },
    npmPackages: {},
  };
}

Deno.test("the notices and the bill of materials list each imported JSR package once, and no test dependency", async () => {
  const graph = graphOf({
    "jsr:/@std/cli@^1.0.0/parse-args": "@std/cli/1.0.32/parse_args.ts",
    "jsr:@std/cli@^1.0.32": "@std/cli/1.0.32/mod.ts",
  });
  const dependencies = await parseDependencies(graph, LOCK);

  assertEquals(dependencies.hasStandIns, false);
  assertMatch(thirdPartyNotices(dependencies), /^@std\/cli 1\.0\.32 \(MIT\)\n\nCopyright the Deno authors/m);
  assertEquals(JSON.parse(billOfMaterials(dependencies)).components.slice(1), [{
    type: "library",
    name: "@std/cli",
    version: "1.0.32",
    purl: "pkg:generic/%40std/cli@1.0.32",
    licenses: [{ expression: "MIT" }],
    hashes: [{ alg: "SHA-256", content: HASH }],
  }]);
});

Deno.test("a JSR package with an unknown license or hash fails the build", async () => {
  const foreign = graphOf({ "jsr:@other/cli@1": "@other/cli/1.0.0/mod.ts" });
  await assertRejects(() => parseDependencies(foreign, LOCK), Error, "license of jsr:@other/cli@1 is not known");

  const newer = graphOf({ "jsr:@std/cli@1": "@std/cli/1.0.33/mod.ts" });
  await assertRejects(() => parseDependencies(newer, LOCK), Error, "@std/cli@1.0.33 is not locked");
});

Deno.test("the dependencies include either the @std stand-ins or the JSR packages, as deno.json selects", async () => {
  const { hasStandIns, packages } = await readDependencies();
  const fromJsr = packages.map(({ name }) => name).filter((name) => name === "@std/cli" || name === "@std/http");

  assertEquals([hasStandIns, fromJsr.sort()], "links" in manifest ? [true, []] : [false, ["@std/cli", "@std/http"]]);
});

Deno.test("every dependency has an exact version, so a release cannot pick up an untested one", () => {
  const ranges = Object.values(manifest.imports).filter((specifier) => !/@\d+\.\d+\.\d+$/.test(specifier));

  assertEquals(ranges, []);
});
