"""Count words with a PySpark DataFrame in local mode. Requires Java.

For speed, no data passes through Python. Spark's `split` takes a Java regular expression, but skips
the regex engine when the pattern is a single space.
"""

from __future__ import annotations

from answer import TOP, Answer, answer, main
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as f

DRIVER_MEMORY = "4g"
#: On one machine, it is fastest to give each thread one large partition, and to skip the steps
#: that only help on a cluster.
TUNING = {
    "spark.driver.extraJavaOptions": "-XX:+UseParallelGC",
    "spark.shuffle.compress": "false",
    "spark.sql.adaptive.enabled": "false",
    "spark.sql.files.maxPartitionBytes": "64g",
    "spark.sql.sources.parallelPartitionDiscovery.threshold": "100000",
}


def counted(paths: list[str], workers: int) -> DataFrame:
    spark = (
        SparkSession.builder.master(f"local[{workers}]")
        .config("spark.driver.memory", DRIVER_MEMORY)
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.driver.bindAddress", "127.0.0.1")
        .config("spark.ui.enabled", "false")
        .config("spark.sql.shuffle.partitions", str(workers))
        .config(map=TUNING)
        .getOrCreate()
    )
    lines = spark.read.text(paths, lineSep="\n")
    return (
        lines.select(f.explode(f.split("value", " ")).alias("word"))
        .where("word <> ''")
        .groupBy("word")
        .agg(f.count("*").alias("n"))
    )


def count(paths: list[str], workers: int) -> Answer:
    counts = counted(paths, workers).cache()
    distinct, total = counts.agg(f.count("*"), f.sum("n")).first()
    top = counts.orderBy(f.desc("n"), f.desc("word")).limit(TOP).collect()
    counts.sparkSession.stop()
    return answer(distinct, total, top)


def write(paths: list[str], workers: int, directory: str) -> None:
    counts = counted(paths, workers)
    # By default, Spark would trim control characters as if they were whitespace.
    verbatim = {"ignoreLeadingWhiteSpace": False, "ignoreTrailingWhiteSpace": False}
    counts.write.csv(directory, mode="append", sep="\t", escape='"', **verbatim)
    counts.sparkSession.stop()


if __name__ == "__main__":
    main(count, write=write)
