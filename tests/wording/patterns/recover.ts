/** Messages about recovering from quorum loss and rejoining. */
export const RECOVER = {
  nothingDeleted: /nothing was deleted/,
};
