// Several statements in one round trip on a connection of node-pg.
//
// A query with semicolons would do that too. But it takes no parameters, so responses would stand in its text, and in
// the logs and traces that show it.

/** @typedef {{ text: string, values?: (string | null)[] }} Statement */

const ignore = () => {};

/**
 * pg-native has no such connection, and the option `pipeline` forbids custom queries. Before pg 8.2, all messages of a
 * connection share the buffer of its `writer`.
 * @type {(client: any) => boolean}
 */
const takesCustomQueries = ({ connection, pipeline }) => Boolean(connection?.parse) && !connection.writer && !pipeline;

/**
 * Only the last statement may have rows, which this returns. After an error, the other statements are skipped.
 * @param {any} client
 * @param {Statement[]} statements
 * @returns {Promise<any[]>}
 */
export async function pipeline(client, statements) {
  if (statements.length > 1 && takesCustomQueries(client)) {
    return await new Promise((resolve, reject) => {
      client.query(submittable(statements), (/** @type {unknown} */ error, /** @type {any[]} */ rows) => (error ? reject(error) : resolve(rows)));
    });
  }
  let result;
  for (const { text, values } of statements) result = await client.query(text, values);
  return result.rows;
}

/**
 * A custom query, as pg-cursor is one. Its values stay text. The client gives it a `callback`.
 * @param {Statement[]} statements
 * @returns {Record<string, any>}
 */
function submittable(statements) {
  /** @type {Record<string, string | null>[]} */
  const rows = [];
  /** @type {{ name: string }[]} */
  let columns = [];
  return {
    text: statements.map(({ text }) => text).join("; "),
    /** @param {any} connection */
    submit(connection) {
      connection.stream.cork?.();
      for (const { text, values } of statements) {
        connection.parse({ text });
        connection.bind({ values });
        connection.describe({ type: "P" });
        connection.execute({});
      }
      connection.sync();
      connection.stream.uncork?.();
    },
    /** @param {{ fields: { name: string }[] }} description */
    handleRowDescription: ({ fields }) => (columns = fields),
    /** @param {{ fields: (string | null)[] }} row */
    handleDataRow: ({ fields }) => rows.push(Object.fromEntries(columns.map(({ name }, at) => [name, fields[at]]))),
    handleCommandComplete: ignore,
    /** @param {unknown} error */
    handleError(error) {
      this.callback(error);
    },
    handleReadyForQuery() {
      this.callback(null, rows);
    },
  };
}
