/**
 * Each dangerous operation has one safe entry point. These tests search the shipped source for the operation, and list
 * the only files that may contain it. A new file in a result has probably bypassed the entry point.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

function* shippedFiles(folder: string): Iterable<string> {
  for (const { name, isDirectory } of Deno.readDirSync(join(REPOSITORY_ROOT, folder))) {
    if (isDirectory) yield* shippedFiles(`${folder}/${name}`);
    else if (/(?<!_test)\.ts$/.test(name)) yield `${folder}/${name}`;
  }
}

const SOURCES = ["base", "cli", "pg", "raft", "server"].flatMap((folder) => [...shippedFiles(folder)]).toSorted()
  .map((path) => ({ path, text: Deno.readTextFileSync(join(REPOSITORY_ROOT, path)) }));

function filesMatching(pattern: RegExp): string[] {
  return SOURCES.filter(({ text }) => pattern.test(text)).map(({ path }) => path);
}

Deno.test("an HTTP port gets its limits from HttpListener", () => {
  assertEquals(filesMatching(/Deno\.serve\(|\bhttp2?\.create\w*Server\(/), [
    // On loopback, and only in the demo.
    "cli/demo/browser.ts",
    // For users of the Raft library; a node passes its own dialer.
    "raft/transport/dialer.ts",
    // These two serve Unix sockets.
    "server/platform/http/api_socket.ts",
    "server/platform/http/http1.ts",
    "server/platform/peers/dialer.ts",
  ]);
});

Deno.test("a token is looked up only where LocalNode.verifyCredential() follows", () => {
  assertEquals(filesMatching(/\bfindToken\(/), [
    "server/platform/token_auth.ts",
    "server/platform/tokens.ts",
    "server/web_ui/sign_in.ts",
  ]);
});

Deno.test("a sign-in link or join token is verified only where LocalNode.verifyCredential() follows", () => {
  assertEquals(filesMatching(/\b(?:verifyPageLink|joinTokenKey)\(/), [
    "server/members/admission.ts",
    "server/members/credentials/join_token.ts",
    "server/web_ui/links.ts",
    "server/web_ui/sign_in.ts",
  ]);
});

Deno.test("a backup repository is opened only behind withOwnObjects()", () => {
  assertEquals(filesMatching(/\b(?:createDirectoryStore|openS3Repository|new RcloneStore)\(/), [
    "server/backup/repository/repository.ts",
    // These two define the functions.
    "server/backup/storage/directory.ts",
    "server/backup/storage/s3.ts",
  ]);
});

Deno.test("pg_rewind and pg_resetwal run only behind destroy(), which demands a reason to destroy data", () => {
  assertEquals(filesMatching(/\brun\("pg_(?:rewind|resetwal)"/), ["pg/instance/clone/pg_rewind.ts"]);
});

Deno.test("pgraft logs in to its PostgreSQL only through Connections", () => {
  assertEquals(filesMatching(/^import postgres from "postgres"/m), [
    // The operator's own sessions, and the demo's.
    "cli/ctl/data/sql_session.ts",
    "cli/lab/session.ts",
    // The client that Connections uses.
    "pg/instance/server/client.ts",
    // Before any user can connect.
    "pg/instance/staging_server.ts",
  ]);
});

Deno.test("the defaults of roles and databases are read only with a size limit", () => {
  assertEquals(filesMatching(/\bpg_db_role_setting\b|\b(?:rol|use)config\b/), ["pg/instance/server/role_defaults.ts"]);
});

Deno.test("root becomes another user only to run a node, or to adopt an existing server", () => {
  assertEquals(filesMatching(/\bbecomeUser\(/), [
    "server/adopt/member/machine.ts",
    "server/members/local/privileges.ts",
    // This defines the function.
    "server/platform/os/user.ts",
  ]);
});
