import { assertEquals } from "@std/assert";
import { releaseBlockers, releaseNotes, type ReleaseSource } from "./release_rules.ts";

const READY: ReleaseSource = {
  version: "1.2.0",
  changelog: "## [Unreleased]\n\n## [1.2.0] - 2027-01-05\n\n### Added\n\n- b\n\n## [1.1.0]\n\n- a\n",
  tags: ["v1.2.0"],
  isClean: true,
  hasStandIns: false,
  hasPassedGate: true,
  hasPassedSoak: true,
};

Deno.test("the notes of a release are its own section of the changelog", () => {
  assertEquals(releaseNotes(READY), "### Added\n\n- b");
});

Deno.test("releaseBlockers() lists each unmet requirement of a release", () => {
  const cases: [Partial<ReleaseSource>, string[]][] = [
    [{}, []],
    [{ hasPassedGate: false }, ["Pass every job of the gate: deno task gate"]],
    [{ hasPassedSoak: false }, ["Pass every job of the soak: deno task soak"]],
    // A patch release needs no soak test.
    [{ hasPassedSoak: false, version: "1.2.1", tags: ["v1.2.1"], changelog: "## [1.2.1]\n\n- a\n" }, []],
    [{ changelog: "## [1.2.0-rc.1]\n\n- a\n" }, ["Add the section [1.2.0] to CHANGELOG.md"]],
    [{ isClean: false }, ["Commit all changes"]],
    [{ tags: ["v1.1.0"] }, ["Tag the commit as v1.2.0"]],
    [{ hasStandIns: true }, ["Replace the stand-ins for @std: deno task jsr"]],
  ];
  for (const [change, expected] of cases) {
    assertEquals(releaseBlockers({ ...READY, ...change }), expected);
  }
});
