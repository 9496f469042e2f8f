-- Gives each setting that an owner may change a value far from its default: the lowest for the databases, and the
-- highest for the superuser in template1. The preloading of a missing library, which locks every client out, has its own test.
DO $$
DECLARE
    one record;
    swept int := 0;
BEGIN
    FOR one IN
        SELECT target, name, CASE
            WHEN name ~ '_timeout$' THEN '1'
            WHEN vartype = 'bool' THEN (NOT boot_val::bool)::text
            WHEN vartype = 'enum' THEN
                (SELECT CASE WHEN is_low THEN min(v) ELSE max(v) END FROM unnest(enumvals) v WHERE v <> boot_val)
            WHEN vartype <> 'string' THEN CASE WHEN is_low THEN min_val ELSE max_val END
            WHEN name = 'client_encoding' THEN 'SJIS'
            WHEN name = 'DateStyle' THEN 'German'
            WHEN name = 'TimeZone' THEN 'Asia/Kathmandu'
            ELSE 'other' END AS value
        FROM pg_settings, (VALUES ('DATABASE postgres', true), ('DATABASE template1', true),
            ('ROLE CURRENT_USER IN DATABASE template1', false)) targets (target, is_low)
        WHERE context = 'user' AND name <> 'local_preload_libraries'
    LOOP
        -- An enumeration may have only its default value on this system.
        CONTINUE WHEN one.value IS NULL;
        BEGIN
            EXECUTE format('ALTER %s SET %s = %L', one.target, one.name, one.value);
            swept := swept + 1;
        EXCEPTION WHEN invalid_parameter_value OR active_sql_transaction OR feature_not_supported THEN
            RAISE NOTICE 'the server refuses % = %', one.name, one.value;
        END;
    END LOOP;
    ASSERT swept > 300;
    IF current_setting('server_version_num')::int >= 170000 THEN
        CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''the login trigger has fired''; END';
        EXECUTE 'CREATE EVENT TRIGGER refuse ON login EXECUTE FUNCTION refuse()';
    END IF;
END $$;
-- pg_settings does not list the setting `role`.
CREATE ROLE other;
ALTER DATABASE postgres SET role = other;
ALTER DATABASE template1 SET role = other;
