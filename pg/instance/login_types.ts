/** The login that a member uses to stream, clone and rewind. */
export interface ReplicationLogin {
  /**
   * The role.
   *
   * @default {the one that all members of pgraft 0.1.0 share}
   */
  readonly replicationUser?: string;
  /** Goes into the password file and nowhere else. */
  readonly replicationPassword: string;
}

/** The roles that may stream, clone and rewind. */
export interface ReplicationRoles {
  /** Maps each member's role to its password verifier. */
  readonly members: ReadonlyMap<string, string>;
  /** Whether the shared role of pgraft 0.1.0 may log in too. */
  readonly isShared: boolean;
}
