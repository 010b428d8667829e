/**
 * The token and the CA with which a standalone router calls the nodes' API. The operator may replace either file while
 * the router runs.
 *
 * @module
 */
import { messageOf, nullIfSystemError } from "../../../base/mod.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { logger } from "../../platform/observe/logger.ts";

const LOG = logger("router");

/** The last contents that could be read from the two files. */
export class ApiCredentials {
  #token = "";
  #caCerts: string[] = [];

  private constructor(private readonly tokenFile: string, private readonly caFile: string | null) {}

  /** Reads both files, and throws if either is unreadable. */
  static async read(tokenFile: string, caFile: string | null): Promise<ApiCredentials> {
    const credentials = new ApiCredentials(tokenFile, caFile);
    await credentials.readToken();
    await credentials.#readCa();
    return credentials;
  }

  get token(): string {
    return this.#token;
  }

  /** As PEM. Empty if only the system's CAs are trusted. */
  get caCerts(): string[] {
    return this.#caCerts;
  }

  /** Reads both files again. After a failure the previous value stays in use. */
  async reload(): Promise<void> {
    await this.readToken().catch((error) =>
      LOG.warning("router_token_reload_failed", "Could not reload the API token, keeping the previous one", {
        reason: messageOf(error),
      })
    );
    await this.#readCa().catch(nullIfSystemError);
  }

  /** Updates the token from its file, and returns it. */
  async readToken(): Promise<string> {
    this.#token = await readSecretFile(this.tokenFile);
    return this.#token;
  }

  async #readCa(): Promise<void> {
    if (this.caFile) this.#caCerts = [await Deno.readTextFile(this.caFile)];
  }
}
