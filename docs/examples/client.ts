// A typed client of the HTTP API. api.d.ts is generated from the app's OpenAPI document: see
// docs/guides/other_languages.md.
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

const token = process.env.FLOWACTOR_TOKEN;
const api = createClient<paths>({
  baseUrl: process.env.FLOWACTOR_API ?? "http://127.0.0.1:7480/api",
  headers: token ? { Authorization: `Bearer ${token}` } : {},
});
const [id, text] = process.argv.slice(2);

const started = await api.POST("/workflows/analyze/start", {
  params: { query: { id } },
  body: { text },
});
if (started.error) throw new Error(started.error.detail);

const { data, error } = await api.GET("/workflows/analyze/result", {
  params: { query: { id, wait: 60 } },
});
if (error) throw new Error(error.detail);
if (data.status === "completed") {
  console.log(`${data.result.words} words, the longest is "${data.result.longest}"`);
} else {
  console.log(data.status, "failure" in data ? data.failure?.message : "");
}
