/** Messages about adding, replacing and removing nodes. */
export const MEMBERS = {
  joining: /code=join_started/,
  nodeRemoved: /code=node_removed/,
  servingAfterRemoval: /code=node_removed[^]*code=api_listening/,
};
