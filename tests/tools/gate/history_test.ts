/**
 * Tests what the release gate reads from Git, in a temporary repository. A candidate is a commit that changes shipped
 * code.
 *
 * @module
 */
import { assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { stageText, stagingFolder } from "../../../deploy/packaging/tools.ts";
import { needing, runTool } from "../../kits/programs.ts";
import { readCleanCommit, readHistory } from "./history.ts";

const VERSION = "1.1.0";
const GIT_ENV = {
  GIT_CONFIG_GLOBAL: "/dev/null",
  GIT_AUTHOR_NAME: "Test",
  GIT_COMMITTER_NAME: "Test",
  EMAIL: "test@example.com",
};

interface Repository {
  readonly path: string;
  git(...args: string[]): Promise<string>;
  /** Writes one file, commits it, and returns the commit's ID. */
  commit(file: string, text: string, message: string): Promise<string>;
}

function repositoryTest(name: string, test: (repository: Repository) => Promise<void>): void {
  Deno.test(needing(name, "git"), async () => {
    await using folder = await stagingFolder();
    const { path } = folder;
    const git = (...args: string[]) => runTool(["git", ...args], { cwd: path, env: GIT_ENV });
    const commit = async (file: string, text: string, message: string) => {
      await stageText(join(path, file), `${text}\n`);
      await git("add", file);
      await git("commit", "--message", message);
      return present(await readCleanCommit(path), "the new commit");
    };
    await git("init");
    await test({ path, git, commit });
  });
}

async function subjectsOfCandidates(path: string): Promise<string[]> {
  return (await readHistory(path, VERSION)).candidates.map(({ subject }) => subject);
}

repositoryTest("commits of tests and documentation are not candidates", async ({ path, commit }) => {
  await commit("cli/main.ts", "run();", "Add the program");
  await commit("cli/main_test.ts", "test();", "Add a unit test");
  await commit("tests/kit.ts", "help();", "Add a kit");
  await commit("README.md", "Read me", "Add a README");
  await commit("deploy/pgraft.service", "[Unit]", "Add a unit");

  assertEquals(await subjectsOfCandidates(path), ["Add the program", "Add a unit"]);
});

repositoryTest("the candidates begin after the last release, and not a prerelease", async ({ path, commit, git }) => {
  for (const version of ["1.0.0", "1.1.0-rc.1", VERSION]) {
    await commit("deno.json", version, `Set version ${version}`);
    await git("tag", `v${version}`);
  }

  assertEquals(await subjectsOfCandidates(path), ["Set version 1.1.0-rc.1", `Set version ${VERSION}`]);
});

const CHANGES = [
  { name: "code in raft", file: "raft/vote.ts", text: "  vote();", changesProtocol: true },
  { name: "code in server/ha", file: "server/ha/loop.ts", text: "loop();", changesProtocol: true },
  { name: "a generator method in pg", file: "pg/plan.ts", text: "  *steps() {}", changesProtocol: true },
  { name: "comments in pg", file: "pg/plan.ts", text: "/**\n * A plan.\n *\n */\n\n// Why", changesProtocol: false },
  { name: "code elsewhere", file: "server/kv/store.ts", text: "put();", changesProtocol: false },
];

for (const { name, file, text, changesProtocol } of CHANGES) {
  const verdict = changesProtocol ? "changes" : "does not change";
  repositoryTest(`a commit of ${name} ${verdict} the protocol`, async ({ path, commit }) => {
    await commit(file, text, "Change a file");

    const [candidate] = (await readHistory(path, VERSION)).candidates;

    assertEquals(candidate?.changesProtocol, changesProtocol);
  });
}

repositoryTest("a job's fix is the newest commit that names it in a trailer", async ({ path, commit }) => {
  const first = await commit("a.ts", "", "Fix two jobs\n\nThe cause.\n\nFixes-job: sim/raft\nFixes-job: matrix@19");
  const second = await commit("b.ts", "", "Fix one again\n\nFixes-job: sim/raft");
  await commit("c.ts", "", "Mention sim/raft without fixing it");

  const { fixes } = await readHistory(path, VERSION);

  assertEquals(fixes, new Map([["sim/raft", second], ["matrix@19", first]]));
});

repositoryTest("an edited file leaves no clean commit", async ({ path, commit }) => {
  await commit("main.ts", "run();", "Add the program");

  await stageText(join(path, "main.ts"), "crash();");

  assertEquals(await readCleanCommit(path), null);
});

repositoryTest("a new result in a record leaves the commit clean", async ({ path, commit }) => {
  await commit("tests/incidents/results.jsonl", "{}", "Add a record");

  await stageText(join(path, "tests/incidents/results.jsonl"), "{}\n{}\n");

  assertNotEquals(await readCleanCommit(path), null);
});
