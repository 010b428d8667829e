/** The login that a member uses to stream, clone and rewind. */
export interface ReplicationLogin {
  /** The member's own role. */
  readonly replicationUser: string;
  /** Goes into the password file and nowhere else. */
  readonly replicationPassword: string;
}

/** Maps the roles that may stream, clone and rewind to their password verifiers. */
export type ReplicationRoles = ReadonlyMap<string, string>;
