/**
 * Each dangerous operation has one safe entry point. These tests search the shipped source for code that bypasses it.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** For each rule: a pattern that finds the operation, and the only shipped files that may contain it. */
const ENTRY_POINTS: readonly (readonly [rule: string, pattern: RegExp, files: readonly string[]])[] = [
  ["an HTTP port gets its limits from HttpListener", /Deno\.serve\(|\bhttp2?\.create\w*Server\(/, [
    // On loopback, and only in the demo.
    "cli/demo/browser.ts",
    // For users of the Raft library; a node passes its own dialer.
    "raft/transport/dialer.ts",
    // These two serve Unix sockets.
    "server/platform/http/api_socket.ts",
    "server/platform/http/http1.ts",
    "server/platform/peers/dialer.ts",
  ]],
  ["a token is looked up only where LocalNode.verifyCredential() follows", /\bfindToken\(/, [
    "server/web_ui/sign_in.ts",
    "server/platform/token_auth.ts",
    "server/platform/tokens.ts",
  ]],
  [
    "a sign-in link or join token is verified only where LocalNode.verifyCredential() follows",
    /\b(?:verifyPageLink|joinTokenKey)\(/,
    [
      "server/members/credentials/join_token.ts",
      "server/members/admission.ts",
      "server/web_ui/links.ts",
      "server/web_ui/sign_in.ts",
    ],
  ],
  [
    "a backup repository is opened only behind withOwnObjects()",
    /\b(?:createDirectoryStore|openS3Repository|new RcloneStore)\(/,
    [
      "server/backup/storage/directory.ts",
      "server/backup/storage/s3.ts",
      "server/backup/repository/repository.ts",
    ],
  ],
  ["pg_rewind runs only where destroy() is called for it", /\brun\("pg_(?:rewind|resetwal)"/, [
    "pg/instance/clone/pg_rewind.ts",
  ]],
  ["pgraft logs in to its PostgreSQL only through Connections", /^import postgres from "postgres"/m, [
    // The operator's own sessions, and the demo's.
    "cli/ctl/data/sql_session.ts",
    "cli/lab/session.ts",
    "pg/instance/server/client.ts",
    // Before any user can connect.
    "pg/instance/staging_server.ts",
  ]],
  [
    "the defaults of roles and databases are read only with a size limit",
    /\bpg_db_role_setting\b|\b(?:rol|use)config\b/,
    [
      "pg/instance/server/role_defaults.ts",
    ],
  ],
  ["root becomes another user only for a node or an adoption", /\bbecomeUser\(/, [
    "server/adopt/member/machine.ts",
    "server/members/local/privileges.ts",
    "server/platform/os/user.ts",
  ]],
];

function* shippedFiles(folder: string): Iterable<string> {
  for (const { name, isDirectory } of Deno.readDirSync(join(REPOSITORY_ROOT, folder))) {
    if (isDirectory) yield* shippedFiles(`${folder}/${name}`);
    else if (/(?<!_test)\.ts$/.test(name)) yield `${folder}/${name}`;
  }
}

const SOURCES = ["base", "cli", "pg", "raft", "server"].flatMap((folder) => [...shippedFiles(folder)]).toSorted()
  .map((path) => ({ path, text: Deno.readTextFileSync(join(REPOSITORY_ROOT, path)) }));

for (const [rule, pattern, files] of ENTRY_POINTS) {
  Deno.test(rule, () => {
    const matchingFiles = SOURCES.filter(({ text }) => pattern.test(text)).map(({ path }) => path);

    assertEquals(matchingFiles, files.toSorted());
  });
}
