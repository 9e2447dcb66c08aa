"""Usage: databases.py CASE TIMES. Connects, and then has a driver's call fail that many times."""

import asyncio
import sys

import asyncpg
import psycopg
import pymysql
import redis

POSTGRESQL = "postgresql://postgres:sesame@127.0.0.1/postgres"
DIVIDE_ROWS = "SELECT 1 / ({0} - n) FROM generate_series(1, {0}) n"


def redis_pipeline(transaction, before=1):
    client = redis.Redis("127.0.0.1")
    client.set("text", "x\r\n-ERR in a value\r\n")

    def call():
        pipeline = client.pipeline(transaction)
        for _ in range(before):
            pipeline.get("text").incr("n")
        pipeline.lpop("text").get("text").execute()

    return call


def psycopg_statement(statement, setup="SELECT 1"):
    connection = psycopg.connect(POSTGRESQL, autocommit=True)
    connection.execute(setup)
    return lambda: connection.execute(statement)


def psycopg_pipeline(first):
    connection = psycopg.connect(POSTGRESQL)

    def call():
        try:
            with connection.pipeline():
                connection.execute(first)
                connection.execute("SELECT 1 / %s", [0])
        finally:
            connection.rollback()

    return call


def psycopg_lock(statement):
    holder = psycopg.connect(POSTGRESQL)
    holder.execute("LOCK pg_description")
    call = psycopg_statement(f"DO $$ BEGIN {statement}; END $$", "SET lock_timeout = 10")
    return lambda: holder and call()


def asyncpg_fetch():
    run = asyncio.new_event_loop().run_until_complete
    connection = run(asyncpg.connect(POSTGRESQL))
    return lambda: run(connection.fetch(DIVIDE_ROWS.format("$1"), 3))


def pymysql_statement(statement):
    cursor = pymysql.connect(host="127.0.0.1", database="shop").cursor()
    return lambda: cursor.execute(statement)


CASES = {
    "redis-multi": lambda: redis_pipeline(True),
    "redis-pipeline": lambda: redis_pipeline(False),
    "redis-long-pipeline": lambda: redis_pipeline(False, 10),
    "psycopg-pipeline": lambda: psycopg_pipeline("SELECT 1"),
    "psycopg-slow-pipeline": lambda: psycopg_pipeline("SELECT pg_sleep(0.02)"),
    "psycopg-many-rows": lambda: psycopg_statement(DIVIDE_ROWS.format(5000)),
    "psycopg-lock-timeout": lambda: psycopg_lock("LOCK pg_description"),
    "psycopg-nowait": lambda: psycopg_lock("LOCK pg_description NOWAIT"),
    "asyncpg-rows": asyncpg_fetch,
    "pymysql-columns": lambda: pymysql_statement("SELECT 1, 2, (SELECT 1 UNION SELECT 2)"),
    "pymysql-many-rows": lambda: pymysql_statement("SELECT 5000 - seq FROM seq_1_to_6000"),
}

call = CASES[sys.argv[1]]()
for _ in range(int(sys.argv[2])):
    try:
        call()
    except (asyncpg.PostgresError, psycopg.Error, pymysql.Error, redis.ResponseError):
        continue
    sys.exit("the call has not failed")
