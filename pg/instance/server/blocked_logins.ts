/**
 * Keeps track of logins that wait for a catalog lock. The backend of such a login does not notice that its client has
 * left, so each new attempt would take another connection slot. Therefore the first blocked login of a database stays
 * open, and no other is tried until it has ended.
 *
 * @module
 */
import { endOf } from "../../../base/mod.ts";
import { settleWithin } from "../host/polling.ts";
import type { Client } from "./client.ts";

interface BlockedLogin {
  readonly client: Client;
  /** Resolves when the login has ended and its client is closed. */
  readonly ended: Promise<void>;
}

/** The blocked logins of a server: at most one for each database. It owns their clients. */
export class BlockedLogins {
  readonly #byDatabase = new Map<string, BlockedLogin>();

  /** @param close Closes a client whose login has ended. */
  constructor(private readonly close: (client: Client) => Promise<void>) {}

  /** Whether this client's login is blocked, so that nobody else may close it. */
  owns(client: Client): boolean {
    return this.#byDatabase.get(client.database)?.client === client;
  }

  /** Waits up to `timeoutMs` for a database's blocked login to end. Returns whether it is still blocked. */
  async staysBlocked(database: string, timeoutMs: number): Promise<boolean> {
    const blocked = this.#byDatabase.get(database);
    return blocked !== undefined && !await settleWithin(timeoutMs, blocked.ended);
  }

  /** Takes over a client until its login ends, unless its database has a blocked login already. */
  add(client: Client, login: Promise<unknown>): void {
    if (this.#byDatabase.has(client.database)) return;

    const ended = endOf(login).then(async () => {
      // `takeAll()` has handed it back.
      if (!this.owns(client)) return;
      this.#byDatabase.delete(client.database);
      await this.close(client);
    });
    this.#byDatabase.set(client.database, { client, ended });
  }

  /** Forgets all blocked logins, and returns their clients, which the caller must close. */
  takeAll(): Client[] {
    const clients = [...this.#byDatabase.values()].map(({ client }) => client);
    this.#byDatabase.clear();
    return clients;
  }
}
