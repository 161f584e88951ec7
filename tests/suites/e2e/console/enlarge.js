/**
 * Makes the replies of a small cluster look like those of a large one, by repeating their rows.
 * @param {number} hostCount
 * @param {number} fileCount
 */
export function enlarge(hostCount, fileCount) {
  const real = window.fetch;
  const hostName = (/** @type {number} */ number) => `ip-10-120-${number}-17.eu-central-1.compute.internal`;
  const all = { count: hostCount, names: Array.from({ length: 8 }, (_, number) => hostName(number)) };

  /**
   * @template Row
   * @param {Row[]} rows
   * @param {number} length
   * @param {(number: number) => Partial<Row>} changes
   */
  function repeat(rows, length, changes) {
    return Array.from({ length }, (_, number) => ({ ...rows[number % rows.length], ...changes(number) }));
  }

  /** @type {{ [Route in keyof Replies]?: (reply: Replies[Route], after: number) => object }} */
  const routes = {
    cluster: ({ hosts, cache }) => ({
      hosts: { ...hosts, total: hostCount, alive: hostCount },
      cache: { ...cache, bytes: 987e12, limit: 999e12, files: fileCount },
    }),
    "cluster/hosts": ({ hosts }, after) => ({
      total: hostCount,
      hosts: repeat(hosts, 50, (number) => ({ name: hostName(after + number), peer: String(after + number) })),
    }),
    "cluster/content": ({ content }, after) => ({
      next: after + 50 < fileCount ? String(after + 50) : null,
      content: repeat(content, 50, (number) => ({ name: `http://source.test/${after + number}/file`, holders: all })),
    }),
  };

  window.fetch = async (address, options) => {
    const url = new URL(String(address), location.href);
    const after = Number(url.searchParams.get("offset") ?? url.searchParams.get("after"));
    for (const name of ["offset", "after"]) url.searchParams.delete(name);
    const reply = await (await real(url, options)).json();
    const route = /** @type {keyof Replies} */ (url.pathname.replace("/api/v1/", ""));
    if (route.startsWith("cluster/downloads/")) {
      const hosts = repeat(reply.hosts, 48, (number) => ({ name: hostName(number) }));
      Object.assign(reply, { host_count: hostCount, hosts });
    }
    return Response.json(Object.assign(reply, routes[route]?.(reply, after)));
  };
}
