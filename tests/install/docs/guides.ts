import { assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";

/** A healthy cluster of three, wherever it runs. */
export interface GuideSetup {
  /** What precedes the number in a node's name. */
  readonly prefix: string;
  /** Runs a script on the first node, in a directory that it may write to, and returns its output. */
  run(script: string): Promise<string>;
}

const UNTIL_HEALTHY = "until pgraft ctl health && pgraft ctl restart --check 1; do sleep 1; done";
const UNTIL_FIRST_IS_PRIMARY = `until pgraft ctl switchover --leader 1 --dry-run || pgraft ctl switchover 1 --yes
do sleep 1; done
${UNTIL_HEALTHY}`;

/** Runs the blocks of the guides that need nothing but `pgraft ctl` on a node. */
export async function followGuides(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  const run = (script: string): Promise<string> => site.run(script.replaceAll(/\bnode(?=\d)/g, site.prefix));
  const follow = async (...references: string[]): Promise<void> => {
    for (const reference of references) await run(`${UNTIL_HEALTHY}\n${docBlock(reference)}`);
  };

  await t.step("the commands that inspect the cluster work", () =>
    follow(
      "docs/start/production.md#check",
      "docs/runbooks/troubleshooting.md#first",
      "docs/runbooks/troubleshooting.md#doctor",
      "docs/runbooks/troubleshooting.md#look",
      "docs/runbooks/troubleshooting.md#read",
      "docs/runbooks/troubleshooting.md#report",
      "docs/operate/router.md#dry-run",
      "docs/operate/upgrades.md#check",
    ));

  await t.step("the commands that change settings work", () =>
    follow(
      "docs/operate/router.md#drain",
      "docs/operate/router.md#setting",
      "docs/reference/session-migration.md#declare",
      "docs/operate/maintenance.md#pause",
      "docs/operate/maintenance.md#tags",
    ));

  await t.step("the commands for switchovers and restarts work", async () => {
    for (const alternative of docBlock("docs/operate/maintenance.md#switchover").trim().split("\n")) {
      await run(`${UNTIL_FIRST_IS_PRIMARY}\n${alternative}`);
    }
    await follow("docs/operate/connect.md#wal-level", "docs/operate/upgrades.md#minor");
    assertMatch(await run("pgraft ctl config show"), /wal_level\W+logical/);
    await run(UNTIL_FIRST_IS_PRIMARY);
  });
}
