// Personal notes, for a deployment behind a reverse proxy that terminates TLS.

import { randomBytes, scrypt, timingSafeEqual } from "node:crypto";
import { promisify } from "node:util";

import { ConnectSessionKnexStore } from "connect-session-knex";
import express from "express";
import session from "express-session";
import createKnex from "knex";

import knexConfig from "./knexfile.js";

const SALT_BYTES = 16;
const HASH_BYTES = 32;

const hashPassword = (password, salt) => promisify(scrypt)(password, salt, HASH_BYTES);
const knex = createKnex(knexConfig);
const app = express();

app.set("trust proxy", "loopback");
app.get("/healthz", (request, response) => response.send("ok\n"));
app.use(express.urlencoded());
app.use(
  session({
    store: new ConnectSessionKnexStore({ knex, createTable: false }),
    secret: process.env.SESSION_SECRET,
    cookie: { secure: true, sameSite: "strict" },
    resave: false,
    saveUninitialized: false,
  }),
);

function requireFields(...names) {
  return (request, response, next) => {
    const isComplete = names.every((name) => typeof request.body?.[name] === "string");
    return isComplete ? next() : response.sendStatus(400);
  };
}

function requireUser(request, response, next) {
  return request.session.user ? next() : response.sendStatus(401);
}

app.post("/users", requireFields("name", "password"), async (request, response) => {
  const { name, password } = request.body;
  const salt = randomBytes(SALT_BYTES);
  const user = { name, salt, password_hash: await hashPassword(password, salt) };

  const created = await knex("users").insert(user, ["name"]).onConflict().ignore();
  response.sendStatus(created.length > 0 ? 201 : 409);
});

app.post("/sessions", requireFields("name", "password"), async (request, response) => {
  const { name, password } = request.body;
  const user = await knex("users").where({ name }).first();
  if (!user || !timingSafeEqual(user.password_hash, await hashPassword(password, user.salt))) {
    return response.sendStatus(401);
  }

  // A new session ID prevents session fixation.
  await promisify(request.session.regenerate).call(request.session);
  request.session.user = name;
  response.sendStatus(201);
});

app.post("/notes", requireUser, requireFields("text"), async (request, response) => {
  const author = request.session.user;
  await knex.transaction(async (transaction) => {
    await transaction("notes").insert({ author, text: request.body.text });
    await transaction("users").where({ name: author }).update({ last_note_at: knex.fn.now() });
  });

  response.sendStatus(201);
});

app.get("/notes", requireUser, async (request, response) => {
  response.json(await knex("notes").where({ author: request.session.user }).orderBy("id").pluck("text"));
});

app.listen(process.env.PORT ?? 3000, process.env.HOST);
