/**
 * Tests which CAs a standalone router, one on an application's host, trusts when it calls the nodes' API. It starts
 * with those of its CA file, and `followClusterCa()` tells it which ones the cluster uses now.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { makeAuthority } from "../../../tests/kits/certificates/mod.ts";
import { ApiCredentials } from "./api_credentials.ts";

/** Creates a CA, and returns its certificate as PEM. */
async function makeCa(directory: string, name: string): Promise<string> {
  return await Deno.readTextFile((await makeAuthority(directory, name)).ca);
}

/** A standalone router's credentials, whose CA file contains `cas`. */
async function credentialsTrusting(directory: string, cas: string): Promise<ApiCredentials> {
  const [tokenFile, caFile] = [join(directory, "token"), join(directory, "ca.crt")];
  const anyToken = "a".repeat(32);
  await Deno.writeTextFile(tokenFile, anyToken, { mode: 0o600 });
  await Deno.writeTextFile(caFile, cas);
  return await ApiCredentials.read(tokenFile, caFile);
}

Deno.test("a router stops trusting a CA that the cluster has rotated out, although its CA file has it", () =>
  withTempDirectory(async (directory) => {
    const oldCa = await makeCa(directory, "old");
    const newCa = await makeCa(directory, "new");
    const credentials = await credentialsTrusting(directory, oldCa);

    // A rotation first adds the new CA, and then drops the old one.
    credentials.followClusterCa(oldCa + newCa);
    credentials.followClusterCa(newCa);
    // Reading the unchanged file again must not bring the old CA back.
    await credentials.reload();

    assertEquals(credentials.caCerts, [newCa]);
  }));

Deno.test("a router keeps all CAs of a file that does not have the cluster's CA", () =>
  withTempDirectory(async (directory) => {
    // Here the API has its own CAs, and only PostgreSQL uses that of the cluster.
    const apiCas = await makeCa(directory, "first") + await makeCa(directory, "second");
    const credentials = await credentialsTrusting(directory, apiCas);

    credentials.followClusterCa(await makeCa(directory, "cluster"));

    assertEquals(credentials.caCerts, [apiCas]);
  }));
