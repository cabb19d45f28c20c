export async function up(knex) {
  await knex.schema.createTable("users", (table) => {
    table.text("name").primary();
    table.binary("salt").notNullable();
    table.binary("password_hash").notNullable();
    table.timestamp("last_note_at");
  });

  await knex.schema.createTable("notes", (table) => {
    table.increments();
    table.text("author").notNullable().references("users.name").index();
    table.text("text").notNullable();
  });

  // The columns that connect-session-knex expects.
  await knex.schema.createTable("sessions", (table) => {
    table.string("sid").primary();
    table.json("sess").notNullable();
    table.timestamp("expired").notNullable().index();
  });
}

export async function down(knex) {
  await knex.schema.dropTable("sessions").dropTable("notes").dropTable("users");
}
